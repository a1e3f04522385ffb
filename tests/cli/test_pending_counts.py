"""`dibs status` counts pending jobs as delayed, and says how to list them."""

from contextlib import closing

from tests.conformance.flowing import Mill


def test_the_status_names_the_pending_jobs_among_the_delayed_ones(shell):
    with closing(shell.open()) as app:
        mill = Mill(app)
        job = mill.total.enqueue([mill.number.prepare(1).output])

    ran = shell.ok("status")

    (summary,), (pending,) = ran.out.splitlines(), ran.err.splitlines()
    assert "1 delayed" in summary
    assert pending.startswith("dibs: pending in flows: 1 of the delayed jobs.")
    assert job.id in shell.paste(pending.partition("To list them: ")[2])
    assert shell.dibs("status", "--check").err == ""
