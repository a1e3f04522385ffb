"""What is the memory broker's own; its promises are held by the conformance tests."""

from __future__ import annotations

import os
import select

from dibs.brokers.memory import MemoryBroker


def test_who_wakes_a_consumer_that_was_just_closed_writes_into_nobody_elses_file() -> None:
    consumer = MemoryBroker().consume(["a"], limit=1)
    reading, writing = os.pipe()
    consumer.close()
    reused = os.dup2(writing, consumer._write_end)

    consumer.wake()

    assert not select.select([reading], [], [], 0.0)[0]
    for descriptor in (reading, writing, reused):
        os.close(descriptor)
