"""The commands call a stalled job stalled."""

from contextlib import closing

from tests.conformance.flowing import Mill


def test_a_stalled_job_is_called_so_and_has_no_percentage(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        mill.broken.add(1)
        middle = mill.total.prepare([mill.number.prepare(1).output])
        job = mill.total.enqueue([middle.output])
        mill.drain("dead", job)

    page = shell.ok("job", job.id).out

    assert "status:     dead: dependency (stalled)\n" in page
    assert f"  stalled    {middle.id}" in page
    assert "100%" not in page
    assert shell.ok("jobs", "--task", "total").out.count("  dependency (stalled): ") == 2
    assert shell.ok("job", job.id, "--json").json()["status"] == "dead"


def test_an_error_of_several_lines_stays_on_the_line_of_its_letter(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)

        @app.task(name="parse", retries=0)
        def parse() -> int:
            raise ValueError("first\nsecond")

        job = mill.total.enqueue([parse.prepare().output])
        mill.drain("dead", job)

    assert "ValueError: first\\nsecond\n    To replay it" in shell.ok("flows", job.id).out
    assert "ValueError: first\\nsecond\n  To continue" in shell.ok("job", job.id).out


def test_a_cancel_by_the_tag_of_a_stalled_flow_ends_it(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        mill.broken.add(1)
        job = mill.total.enqueue([mill.number.prepare(1).output])
        mill.drain("dead", job)

        assert shell.ok("cancel", f"dibs-flow={job.id}", "--yes").out.startswith(("cancelled 1", "requested 1"))
        mill.drain("cancelled", job)
