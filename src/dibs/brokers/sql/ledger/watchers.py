"""The futures of the callers in one process that wait for jobs to end. An engine's thread resolves them."""

import threading
from collections.abc import Iterable, Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial

from dibs.errors import BrokerError
from dibs.ledger.job_info import Ending

#: The end of a job that existed and is gone.
FORGOTTEN = Ending(status="forgotten")


class Watchers:
    """Thread-safe. A future is forgotten when it is resolved or cancelled."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._futures: dict[str, list[Future[Ending | None]]] = {}

    def __len__(self) -> int:
        """Return the number of awaited jobs."""
        return len(self._futures)

    def add(self, job_id: str) -> Future[Ending | None]:
        """Return a new future of this job's end."""
        future: Future[Ending | None] = Future()
        with self._lock:
            self._futures.setdefault(job_id, []).append(future)
        future.add_done_callback(partial(self._drop, job_id))
        return future

    def ids(self) -> list[str]:
        """Return the ids of the awaited jobs."""
        with self._lock:
            return list(self._futures)

    def split_off(self, ids: Iterable[str]) -> Watchers:
        """Remove the futures of these jobs, and return them."""
        others = Watchers()
        with self._lock:
            others._futures = {job_id: self._futures.pop(job_id, []) for job_id in ids}
        return others

    def resolve(self, endings: Mapping[str, Ending | None]) -> None:
        """Set the results of these jobs' futures. Their callbacks run in this thread, so hold no lock."""
        for job_id, ending in endings.items():
            with self._lock:
                futures = self._futures.pop(job_id, [])
            for future in futures:
                with suppress(InvalidStateError):  # its caller has cancelled or resolved it
                    future.set_result(ending)

    def fail(self, error: BrokerError) -> None:
        """Give all futures this error. Their callbacks run in this thread, so hold no lock."""
        with self._lock:
            futures = [future for each in self._futures.values() for future in each]
            self._futures.clear()
        for future in futures:
            with suppress(InvalidStateError):  # its caller has cancelled or resolved it
                future.set_exception(error)

    def _drop(self, job_id: str, future: Future[Ending | None]) -> None:
        with self._lock:
            futures = self._futures.get(job_id, [])
            if future in futures:
                futures.remove(future)
                if not futures:
                    del self._futures[job_id]
