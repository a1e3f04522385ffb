"""Drops the letters of one queue that are older than an app's `keep_dead`, as `Control.drop(older=…)` does.

The selection and the broker's call are those of `Control.drop`. This adds what a worker needs: it can stop after
any batch, and the audit still gets the number of dropped letters.
"""

from __future__ import annotations

import datetime as dt
import logging
from collections.abc import Callable

from dibs.brokers.contract import Broker
from dibs.operations.actions import audit, impact
from dibs.operations.search import select_dead

_log = logging.getLogger("dibs.worker")


class DropStopped(BaseException):
    """The worker is stopping, so the remaining letters stay."""


def drop_older(broker: Broker, queue: str, age: float, *, keep_dead: float, is_stopping: Callable[[], bool]) -> None:
    """Drop the letters that died more than `age` seconds ago. Raises `DropStopped`, or as `Broker.drop` does."""
    selection = select_dead((), {"older": dt.timedelta(seconds=age)})
    others = impact.of_search(broker, "drop", lambda: [letter.id for letter in broker.each_dead(queue, selection)])
    unrecorded = 0

    def record() -> None:
        nonlocal unrecorded, others
        if unrecorded:
            with audit.acting("worker"):
                audit.count_others("drop", lambda: others)
                audit.record(broker, "drop", [queue], count=unrecorded, details=f"older than {_describe(keep_dead)}")
            _log.info("dead letters dropped after keep_dead queue=%s count=%d", queue, unrecorded)
            unrecorded = others = 0

    def on_batch(count: int) -> None:
        nonlocal unrecorded
        unrecorded += count
        must_stop = is_stopping()
        if must_stop or not count:  # RabbitMQ then reads and requeues young letters, which a worker may not outlast
            record()
        if must_stop:
            raise DropStopped

    try:
        broker.drop(queue, selection, on_batch=on_batch)
    finally:
        record()


def _describe(seconds: float) -> str:
    units = {"d": 86_400, "h": 3600, "m": 60}
    unit = next((name for name, size in units.items() if seconds % size == 0), "s")
    return f"keep_dead={seconds / units.get(unit, 1):.12g}{unit}"
