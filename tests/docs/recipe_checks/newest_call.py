"""Calls in quick succession leave the last one, and a finished job stays done."""

import time

from chats import send

from dibs.testing import Sandbox

with Sandbox(failures="raise") as sandbox:
    finished = send(7, "first")
    sandbox.drain()
    jobs = []
    for number in range(60):
        time.sleep(0.002)  # the ids of one millisecond have no order
        jobs.append(send(7, str(number)))

    sandbox.drain()

    assert [job.status() for job in (finished, *jobs)] == ["done", *["cancelled"] * 59, "done"]
