"""Waiting as a supervisor does: on the descriptor, with a bound, never by sleeping a fixed time."""

import select
import sys
import time
from collections.abc import Callable

from dibs.brokers.contract import Consumer
from dibs.model.message import Delivery, Message, new_id

#: Seconds after which a condition that should come true at once is given up. Under Wine on a busy machine, the
#: start of one worker can take more than a minute.
TIMEOUT = 300.0 if sys.platform == "win32" else 60.0


def job(queue: str, body: bytes = b"{}", *, delay: float | None = None, **fields: object) -> Message:
    """Return a message for `queue`, delayed by so many seconds if asked."""
    if delay is not None:
        fields["due"] = int((time.time() + delay) * 1000)
    fields.setdefault("id", new_id())
    return Message(body=body, queue=queue, **fields)  # type: ignore[arg-type]  # a test's own keyword arguments


def receive(consumer: Consumer, count: int, *, limit: int | None = None, within: float = TIMEOUT) -> list[Delivery]:
    """Receive until `count` deliveries came or the time is over; the caller asserts how many."""
    deadline = time.monotonic() + within
    got: list[Delivery] = []
    while True:
        got += consumer.receive(min(limit or count, count - len(got)))
        left = deadline - time.monotonic()
        if len(got) >= count or left <= 0:
            return got
        timeout = consumer.timeout()
        select.select([consumer], [], [], left if timeout is None else min(left, timeout))


def receive_exactly(consumer: Consumer, count: int) -> list[Delivery]:
    """Wait for `count` deliveries, and fail if fewer come or another one follows."""
    got = receive(consumer, count) + receive(consumer, 1, within=0.3)
    assert len(got) == count, got
    return got


def receive_nothing(consumer: Consumer, *, within: float = 0.3) -> bool:
    """Tell whether nothing comes for that long."""
    return receive(consumer, 1, within=within) == []


def is_idle_while_full(consumer: Consumer, *, within: float = 0.2) -> bool:
    """Keep a consumer without a free slot at its housekeeping, for longer than the 50 ms of P5."""
    deadline = time.monotonic() + within
    while (left := deadline - time.monotonic()) > 0:
        if consumer.receive(0):
            return False
        select.select([consumer], [], [], left)
    return True


def until(condition: Callable[[], bool], *, within: float = TIMEOUT) -> None:
    """Wait for a condition that another process or thread makes true."""
    start = time.monotonic()
    while not condition():
        waited = time.monotonic() - start
        if waited > within:
            raise AssertionError(f"not true within {within} s: {condition}")
        time.sleep(min(0.01 + waited / 20, 0.1))  # many conditions ask a server, which takes CPU from other tests
