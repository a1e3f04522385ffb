"""Applies an app's `keep_dead` to the queues that this worker consumes: at the start, and then periodically.

It has a thread and a broker of its own, so a slow or failing drop delays no job. It is connected only during a pass.
"""

import datetime as dt
import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

from dibs.brokers.contract import Broker
from dibs.errors import DibsError
from dibs.operations.actions import audit, impact
from dibs.operations.search import select_dead

log = logging.getLogger("dibs.worker")

#: The bounds of the seconds between two passes.
_SHORTEST_INTERVAL, _LONGEST_INTERVAL = 1.0, 1800.0
#: The most seconds for which a queue is left alone if reading it is costly.
_LONGEST_REST = 86_400.0
#: Seconds between two warnings.
_WARNING_INTERVAL = 3600.0
#: Seconds that a stopping worker waits for the current batch and its record in the audit.
_STOP_TIMEOUT = 2.0


class DeadPruner:
    """Starts at once, and closes `broker`. A burst worker makes one pass."""

    def __init__(self, broker: Broker, queues: Sequence[str], keep_dead: float, *, is_burst: bool) -> None:
        self._broker = broker
        self._queues = queues
        self._keep_dead = keep_dead
        self._is_burst = is_burst
        self._stopping = threading.Event()
        self._warning_due = 0.0
        self._thread = threading.Thread(target=self._run, name="dibs-dead-pruner", daemon=True)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether it may still drop letters."""
        return self._thread.is_alive()

    def stop(self) -> None:
        """Ask it to end after the current batch."""
        self._stopping.set()

    def close(self) -> None:
        """Stop, and wait briefly. A pass that does not end is abandoned, as in a crash."""
        self.stop()
        self._thread.join(_STOP_TIMEOUT)

    def _run(self) -> None:
        interval = min(max(self._keep_dead / 2, _SHORTEST_INTERVAL), _LONGEST_INTERVAL)
        with suppress(DropStopped):
            self._make_pass(None)
            while not (self._is_burst or self._stopping.wait(interval)):
                self._make_pass(interval)

    def _make_pass(self, rounding: float | None) -> None:
        """With `rounding`, all workers select the same letters for that long, so only one writes to the audit."""
        broker, keep_dead = self._broker, self._keep_dead
        with closing(broker):
            for queue in self._queues:
                if self._stopping.is_set():
                    return
                try:
                    if broker.claim_dead_scan(queue, min(keep_dead, _LONGEST_REST)):
                        age = keep_dead + (0 if rounding is None else time.time() % rounding)
                        drop_older(broker, queue, age, keep_dead=keep_dead, is_stopping=self._stopping.is_set)
                except DibsError as error:
                    self._warn(queue, error)

    def _warn(self, queue: str, error: DibsError) -> None:
        now = time.monotonic()
        if now >= self._warning_due and not self._stopping.is_set():
            self._warning_due = now + _WARNING_INTERVAL
            log.warning("keep_dead could not drop dead letters; trying again later queue=%s error=%s", queue, error)


class DropStopped(BaseException):
    """The worker is stopping, so the remaining letters stay."""


def drop_older(broker: Broker, queue: str, age: float, *, keep_dead: float, is_stopping: Callable[[], bool]) -> None:
    """Drop the letters that died more than `age` seconds ago. Raises `DropStopped`, or as `Broker.drop` does.

    Unlike `Control.drop(older=…)`, it can stop after any batch, and the audit still counts the dropped letters.
    """
    selection = select_dead((), {"older": dt.timedelta(seconds=age)})
    others = impact.of_search(broker, "drop", lambda: [letter.id for letter in broker.each_dead(queue, selection)])
    unrecorded = 0

    def record() -> None:
        nonlocal unrecorded, others
        if unrecorded:
            with audit.acting("worker"):
                audit.count_others("drop", lambda: others)
                audit.record(broker, "drop", [queue], count=unrecorded, details=f"older than {_describe(keep_dead)}")
            log.info("dead letters dropped after keep_dead queue=%s count=%d", queue, unrecorded)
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
