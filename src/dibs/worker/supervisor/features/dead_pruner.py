"""Applies an app's `keep_dead` to the queues that this worker consumes: at the start, and then periodically.

It has a thread and a broker of its own, so a slow or failing drop delays no job. It is connected only during a pass.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress

from dibs.brokers.contract import Broker
from dibs.errors import DibsError
from dibs.operations.actions.dead_retention import DropStopped, drop_older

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
