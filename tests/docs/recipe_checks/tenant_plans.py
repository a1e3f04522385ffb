"""Each plan has its own rate, and a waiting job keeps its plan."""

from plans import start_export

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    free = [start_export("acme", "free", report) for report in range(30)]
    upgraded = [start_export("acme", "paid", report) for report in range(30)]

    sandbox.advance(3500)

    assert [sum(job.status() == "done" for job in jobs) for jobs in (free, upgraded)] == [10, 30]
