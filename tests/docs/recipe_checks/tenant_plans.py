"""Each plan has its own rate."""

from datetime import UTC, datetime

from plans import start_call

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    sandbox.now = datetime(2026, 3, 2, 9, tzinfo=UTC)
    jobs = [[start_call(plan, plan) for _ in range(30)] for plan in ("free", "paid")]

    sandbox.advance(1.95)

    assert [sum(job.status() == "done" for job in each) for each in jobs] == [4, 20]
