"""The last call sets the time, and a call after the run adds a job."""

from datetime import timedelta

from reminders import remind

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    for hours in (1, 3, 2):
        remind.using(at=sandbox.now + timedelta(hours=hours)).enqueue(7)

    assert len(sandbox.advance(timedelta(hours=2))) == 0
    assert len(sandbox.advance(1)) == 1

    remind.enqueue(7)
    assert len(sandbox.advance(timedelta(days=1))) == 1
