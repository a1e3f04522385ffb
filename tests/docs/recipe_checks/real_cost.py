"""The rate is charged with the real tokens: 30,000 a call, which is ten seconds of it."""

from datetime import UTC, datetime

from questions import ask, charge

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    sandbox.now = datetime(2026, 3, 2, 9, tzinfo=UTC)
    jobs = [ask.enqueue("Why?", size=3000) for _ in range(60)]

    sandbox.advance(55)

    assert sum(job.status() == "done" for job in jobs) == 6
    assert [job.arguments for job in sandbox.enqueued(charge)] == [{"size": 27_000}] * 6

with Sandbox(failures="raise") as sandbox:
    ask.enqueue("Why?", size=40_000)

    sandbox.advance(60)

    assert sandbox.enqueued(charge) == []
