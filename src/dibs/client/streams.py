"""Readers that wait for the pages of a job's journal. `chunks.py` has the iterators around them.

One statement serves all readers of an app, so a reader has no connection, and at most one page in memory.
"""

import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, Self
lazy import asyncio

from dibs.client.guard import guarded, wait_until_done
from dibs.client.polling import LAG, Poller
from dibs.client.state import JobReader, state_of, view_of
from dibs.client.stream_cursor import StreamCursor
from dibs.errors import BadOption, BrokerBusy, BrokerUnavailable, ResultNotKept, ResultPending, UsageError
from dibs.ledger.journal_pages import JournalPage
from dibs.model.stream_view import Change
from dibs.process.deadlines import within
from dibs.process.threads import wrap_future
from dibs.stream import Stream, name_of
from dibs.system.forks import PerProcess

#: Seconds between two polls.
_INTERVAL = 0.05
#: Seconds that a reader waits at least for one poll, however short its timeout is.
_ANSWER = 2.0
#: Seconds after which a poll gives up on a broker that does not answer, so that new readers can time out.
_POLL_TIMEOUT = 5.0


def cursor_of(job_id: str, stream: Stream[Any], after: str | None) -> StreamCursor:
    """Return the cursor for a caller's arguments."""
    if not isinstance(stream, Stream):
        raise UsageError(f'Pass a Stream, as in Stream[str]("tokens"), not this {type(stream).__name__}.')
    return StreamCursor(job_id, name_of(stream), after=after)


class Reader:
    """Moves a cursor. A wait that times out or is cancelled changes nothing, and an error repeats."""

    def __init__(
        self, app: JobReader, cursor: StreamCursor, *, timeout: float | None, unknown: Callable[[], Exception]
    ) -> None:
        self.cursor = cursor
        self.timeout = timeout
        #: By stream. The reader does not advance until its owner has emptied them.
        self.changes: dict[str, Change] = {}
        self._app = app
        self._unknown = unknown
        self._error: BaseException | None = None
        #: Until `open` has returned.
        self._is_opening = True

    def open(self) -> Self:
        """Find the job and the place of `after`."""
        if not self.advance(self.timeout):
            raise self.pending()
        self._is_opening = False
        return self

    async def aopen(self) -> Self:
        """Do as `open`."""
        if not await self.aadvance(self.timeout):
            raise self.pending()
        self._is_opening = False
        return self

    def advance(self, timeout: float | None) -> bool:
        """Wait until there are `changes`, or the job has ended. Return False after `timeout` seconds."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while self._must_read():
            request = self._ask(deadline)
            try:
                if not wait_until_done(request.future, _patience(deadline)):
                    return False
                if not self._accept(request.future.result(), deadline):
                    return False
            finally:
                request.future.cancel()  # after Ctrl-C or a time limit
        return True

    async def aadvance(self, timeout: float | None) -> bool:
        """Do as `advance`."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while self._must_read():
            try:
                async with asyncio.timeout(_patience(deadline)):
                    page = await wrap_future(self._ask(deadline).future)
            except TimeoutError:
                return False
            if not self._accept(page, deadline):
                return False
        return True

    def pending(self) -> ResultPending:
        """Return the error of a wait that has timed out."""
        text = f"There was no chunk of {self.cursor.subject} within {self.timeout or 0:g} s."
        return ResultPending(text, id=self.cursor.job_id)

    def _must_read(self) -> bool:
        if self._error is not None:
            raise self._error.with_traceback(None)
        if self._is_opening:
            return not self.cursor.is_placed
        return not self.changes and self.cursor.end is None

    @guarded
    def _ask(self, deadline: float) -> _Request:
        longest = state_of(self._app).connection.handover_timeout if self._is_opening else math.inf
        cursor = self.cursor
        request = _Request(cursor.job_id, cursor.offset, deadline, longest, is_urgent=cursor.is_behind)
        _POLLER.get().submit(self._app, request)
        return request

    def _accept(self, page: JournalPage | None, deadline: float) -> bool:
        """Apply a page. Return False if the wait has timed out."""
        if page is None:
            raise self._unknown()
        try:
            self.cursor.read(page)
            self.changes = self.cursor.take()
        except BaseException as error:
            is_ours = isinstance(error, ResultNotKept | BadOption)
            self._error = error if is_ours else UsageError("This iterator was interrupted. Make a new one.")
            raise
        if not self._must_read() or self.cursor.is_behind:
            return True
        if page.hindrance is not None:
            raise page.hindrance
        return time.monotonic() < deadline


def _patience(deadline: float) -> float | None:
    return None if deadline == math.inf else max(deadline - time.monotonic(), _ANSWER)


class _Request:
    """The wait for a job's next page. The answer is None if the job is unknown.

    Args:
        deadline: the monotonic time from which a page without news is an answer too.
        longest_outage: the seconds after which an outage is an error.
    """

    def __init__(self, job_id: str, offset: int, deadline: float, longest_outage: float, *, is_urgent: bool) -> None:
        self.wanted = job_id, offset
        self.future: Future[JournalPage | None] = Future()
        self.is_urgent = is_urgent
        self._is_first = is_urgent
        self._deadline = deadline
        self._outage_deadline = time.monotonic() + longest_outage
        self._missing_since = math.inf

    def offer(self, page: JournalPage | None, now: float, *, lag: float) -> None:
        """Resolve the future if there is news. A ledger that lags may not have a new job yet."""
        if page is None:
            self._missing_since = min(self._missing_since, now)
            has_news = now >= self._missing_since + lag
        else:
            has_news = page.size_bytes != self.wanted[1] or page.end is not None or page.hindrance is not None
            has_news |= self._is_first or now >= self._deadline
        if has_news and self.future.set_running_or_notify_cancel():
            self.future.set_result(page)

    def fail(self, error: Exception) -> None:
        """Pass on the error of a poll, unless waiting can end it."""
        is_passing = isinstance(error, BrokerUnavailable | BrokerBusy) and time.monotonic() < self._outage_deadline
        if not is_passing and self.future.set_running_or_notify_cancel():
            self.future.set_exception(error)


def _poll(app: JobReader, requests: Sequence[_Request]) -> None:
    try:
        broker = view_of(app)
        timeout = min(_POLL_TIMEOUT, state_of(app).connection.handover_timeout)
        pages = within(timeout, lambda: broker.ledger.journal_pages({request.wanted for request in requests}))
        lag = 0.0 if broker.capabilities.is_ledger_exact else LAG
    except Exception as error:  # noqa: BLE001 -- the readers raise it
        for request in requests:
            request.fail(error)
        return
    now = time.monotonic()
    for request in requests:
        request.offer(pages.get(request.wanted), now, lag=lag)


_POLLER = PerProcess(lambda: Poller("dibs-streams", _poll, lambda _: _INTERVAL))
