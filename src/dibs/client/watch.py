"""`job.watch()`: the states of a job, which one thread polls for all watchers of an app."""

import time
from collections.abc import Callable, Sequence
from typing import Self
lazy from concurrent.futures import Future

from dibs.client.guard import guarded, wait_until_done
from dibs.client.polling import LAG, Poller
from dibs.client.state import JobReader, view_of
from dibs.ledger.job_info import ENDED, JobInfo
from dibs.process.threads import wrap_future
from dibs.system.forks import PerProcess

#: Seconds between two polls: for up to `_FEW` watchers, and for more.
_SHORT_INTERVAL, _INTERVAL = 0.25, 1.0
_FEW = 10


class Watcher:
    """Iterates over the states of one job, with `for` or `async for`. See `Job.watch`."""

    def __init__(self, app: JobReader, job_id: str, unknown: Callable[[], Exception]) -> None:
        self._app = app
        self._id = job_id
        self._unknown = unknown
        self._last: JobInfo | None = None

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> JobInfo:
        if (future := self._ask()) is None:
            raise StopIteration
        try:
            wait_until_done(future, None)
            return self._take(future.result())
        finally:
            future.cancel()  # after Ctrl-C or a time limit

    async def __anext__(self) -> JobInfo:
        if (future := self._ask()) is None:
            raise StopAsyncIteration
        return self._take(await wrap_future(future))

    @guarded
    def _ask(self) -> Future[JobInfo | None] | None:
        if self._last is not None and self._last.status in ENDED:
            return None
        request = _Request(self._id, self._last)
        _POLLER.get().submit(self._app, request)
        return request.future

    def _take(self, info: JobInfo | None) -> JobInfo:
        if info is None:
            raise self._unknown()
        self._last = info
        return info


class _Request:
    """The wait for a job's next state."""

    def __init__(self, job_id: str, last: JobInfo | None) -> None:
        self.id = job_id
        self.future: Future[JobInfo | None] = Future()
        #: The first value does not wait for the next poll.
        self.is_urgent = last is None
        self._last = last
        self._doubted_since: float | None = None

    def offer(self, info: JobInfo | None, *, lag: float) -> None:
        """Resolve the future if the job has changed."""
        if lag and self._is_doubtful(info):
            self._doubted_since = self._doubted_since or time.monotonic()
            if time.monotonic() - self._doubted_since < lag:
                return
        self._doubted_since = None
        has_changed = info is None or self._last is None or _state(info) != _state(self._last)
        if has_changed and self.future.set_running_or_notify_cancel():
            self.future.set_result(info)

    def _is_doubtful(self, info: JobInfo | None) -> bool:
        """Tell whether a late record may explain this: a new job looks unknown, and a started one looks ready."""
        last = self._last
        if info is None or last is None:
            return info is None
        has_started = last.status == "running" or info.progress not in (None, last.progress)
        return has_started and info.status == "ready" and info.attempt <= last.attempt


def _state(info: JobInfo) -> object:
    return info.status, info.attempt, info.progress


def _poll(app: JobReader, requests: Sequence[_Request]) -> None:
    try:
        broker = view_of(app)
        lag = 0.0 if broker.capabilities.is_ledger_exact else LAG
        found = broker.ledger.find({request.id for request in requests}, depth="whole")
    except Exception as error:  # noqa: BLE001 -- each watcher raises it
        for request in requests:
            if request.future.set_running_or_notify_cancel():
                request.future.set_exception(error)
        return
    for request in requests:
        request.offer(found.get(request.id), lag=lag)


_POLLER = PerProcess(
    lambda: Poller("dibs-watch", _poll, lambda count: _SHORT_INTERVAL if count <= _FEW else _INTERVAL)
)
