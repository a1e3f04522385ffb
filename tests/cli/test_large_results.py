"""A large result in the commands."""

from contextlib import closing

from tests.support.streams import run


def test_only_the_json_of_a_job_has_its_large_result(shell):
    with closing(shell.open()) as app:
        job = run(app, lambda: "x" * 2_000_000, max_result_bytes=3_000_000)

    text, data = shell.ok("job", job.id).out, shell.ok("job", job.id, "--json").json()

    assert "The result has 2,000,002 bytes, too many to show." in text
    assert (len(text) < 2000, len(data["result"])) == (True, 2_000_000)
