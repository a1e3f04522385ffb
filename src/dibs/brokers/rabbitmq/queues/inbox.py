"""Passes batches to the producer's I/O thread. Concurrent callers share one wake-up and one write."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterator

from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.errors import DibsError


class Inbox:
    """The batches that the I/O thread has not taken yet."""

    def __init__(self, tell: Callable[[], None]) -> None:
        """`tell` makes the I/O thread call `take`. It raises a DibsError if that thread has ended."""
        self._tell = tell
        self._batches: deque[tuple[PublishBatch, Callable[[], object]]] = deque()
        self._told_by: int | None = None

    def put(self, batch: PublishBatch, on_over: Callable[[], object]) -> None:
        """Add a batch and its completion callback. Thread-safe. Raises a DibsError if the I/O thread has ended."""
        self._batches.append((batch, on_over))
        thread = threading.get_ident()
        # Another thread's call covers this batch. A signal handler may have interrupted this thread before its call.
        if self._told_by is None or self._told_by == thread:
            self._told_by = thread
            try:
                self._tell()
            except DibsError as error:
                self.refuse(error)
                raise

    def refuse(self, error: DibsError) -> None:
        """Fail all batches, because the I/O thread has ended."""
        for batch, on_over in self.take():
            batch.error = error
            on_over()

    def take(self) -> Iterator[tuple[PublishBatch, Callable[[], object]]]:
        """Remove and yield all batches."""
        self._told_by = None  # first, so that a later `put` wakes the thread again
        while self._batches:
            yield self._batches.popleft()
