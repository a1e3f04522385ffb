"""One thread per app polls the ledger for all waiting readers of one kind together.

A reader is registered only while it waits for its next value, so one that is abandoned needs no cleanup.
"""

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol
lazy from concurrent.futures import Future

from dibs.client.state import JobReader

#: Seconds by which a ledger that is not exact may lag behind.
LAG = 2.0


class Request(Protocol):
    """One wait of a reader."""

    #: It does not wait for the next poll.
    is_urgent: bool

    @property
    def future(self) -> Future[Any]:
        """The request is open until this is resolved or cancelled."""
        ...


class Poller[R: Request]:
    """The open requests of this process. An app has a thread for as long as it has an entry here.

    Args:
        name: of the threads.
        poll: reads once for these requests, and resolves those that have an answer. It must not raise.
        interval: returns the seconds between two polls for so many requests.
    """

    def __init__(
        self, name: str, poll: Callable[[JobReader, Sequence[R]], None], interval: Callable[[int], float]
    ) -> None:
        self._name = name
        self._poll = poll
        self._interval = interval
        self._lock = threading.RLock()  # entering a condition can be interrupted, and entering its lock cannot
        self._changed = threading.Condition(self._lock)
        self._requests: dict[JobReader, list[R]] = {}

    def submit(self, app: JobReader, request: R) -> None:
        """Poll for this request until its future is resolved or cancelled."""
        with self._lock:
            if app not in self._requests:
                requests: list[R] = []
                threading.Thread(target=self._run, args=(app, requests), name=self._name, daemon=True).start()
                self._requests[app] = requests
            self._requests[app].append(request)
            if request.is_urgent:
                self._changed.notify_all()

    def _run(self, app: JobReader, requests: list[R]) -> None:
        next_poll = time.monotonic() + self._interval(1)
        while True:
            with self._lock:
                if self._requests.get(app) is not requests:  # the call that started this thread was interrupted
                    return
                self._changed.wait_for(lambda: self._urgent(app), next_poll - time.monotonic())
                requests[:] = [each for each in requests if not each.future.done()]
                if not requests:
                    del self._requests[app]
                    return
                is_due = time.monotonic() >= next_poll
                batch = list(requests) if is_due else self._urgent(app)
            for request in batch:
                request.is_urgent = False
            self._poll(app, batch)
            if is_due:
                next_poll = time.monotonic() + self._interval(len(batch))

    def _urgent(self, app: JobReader) -> list[R]:
        return [each for each in self._requests[app] if each.is_urgent]
