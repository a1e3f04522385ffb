"""`job.stream()` and `job.astream()`: readers that follow a job's journal page by page.

A reader always starts at the first entry. With `after`, that shows what its client has already, and yields nothing.
One statement serves all readers of an app, so a reader has no connection, and at most one page in memory.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Generic, Self, TypeVar

from dibs.client.guard import guarded, wait_until_done
from dibs.client.polling import LAG, Poller
from dibs.client.state import JobReader, state_of, view_of
from dibs.errors import BadOption, BrokerBusy, BrokerUnavailable, ResultNotKept, ResultPending, UsageError
from dibs.ledger.journal_pages import JournalPage
from dibs.model.journal import Sequencer
from dibs.model.stream_view import Change, Position, StreamView
from dibs.process.deadlines import within
from dibs.process.threads import wrap_future
from dibs.stream import Chunk, Stream, decode_items, name_of
from dibs.system.forks import PerProcess

T = TypeVar("T")

#: Seconds between two polls.
_INTERVAL = 0.05
#: Seconds that a reader waits at least for one poll, however short its timeout is.
_ANSWER = 2.0
#: Seconds after which a poll gives up on a broker that does not answer, so that new readers can time out.
_POLL_TIMEOUT = 5.0


class ChunkIterator(Generic[T]):
    """Yields the chunks of one stream until its job has ended. See `Job.stream`."""

    def __init__(self, reader: Reader[T]) -> None:
        self._reader = reader

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> Chunk[T]:
        """Wait for the next chunk."""
        self._reader.advance(self._reader.timeout)
        if (chunk := self._reader.take()) is None:
            raise StopIteration
        return chunk


class AsyncChunkIterator(Generic[T]):
    """Does as `ChunkIterator`, without blocking the event loop or a thread. See `Job.astream`."""

    def __init__(self, reader: Reader[T]) -> None:
        self._reader = reader

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> Chunk[T]:
        """Wait for the next chunk."""
        await self._reader.aadvance(self._reader.timeout)
        if (chunk := self._reader.take()) is None:
            raise StopAsyncIteration
        return chunk


class Reader(Generic[T]):
    """The state of one iterator. A wait that times out or is cancelled changes nothing, and an error repeats."""

    def __init__(
        self,
        app: JobReader,
        job_id: str,
        stream: Stream[T],
        *,
        after: str | None,
        timeout: float | None,
        unknown: Callable[[], Exception],
    ) -> None:
        if not isinstance(stream, Stream):
            raise UsageError(f'Pass a Stream, as in Stream[str]("tokens"), not this {type(stream).__name__}.')
        self._app = app
        self._id = job_id
        self._stream = stream
        self._after = after
        self.timeout = timeout
        self._unknown = unknown
        #: The place of `after`, until it is reached.
        self._resumed = Position.parse(after) if isinstance(after, str) else None
        if self._resumed is None and after not in (None, ""):
            raise self._bad_id()
        self._sequencer = Sequencer()
        self._view = StreamView(job_id, name_of(stream))
        #: The job that does the work, and the offset of its next entry.
        self._job: str | None = None
        self._offset = 0
        self._is_behind = True
        self._change: Change | None = None
        self._end: str | None = None
        self._error: BaseException | None = None
        #: Until `open` has returned.
        self._is_opening = True

    def open(self) -> Self:
        """Find the job and the place of `after`."""
        self.advance(self.timeout)
        self._is_opening = False
        return self

    async def aopen(self) -> Self:
        """Do as `open`."""
        await self.aadvance(self.timeout)
        self._is_opening = False
        return self

    def advance(self, timeout: float | None) -> None:
        """Wait until `take` has a chunk, or the job has ended. Raise `ResultPending` after `timeout` seconds."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while self._must_read():
            request = self._ask(deadline)
            try:
                if not wait_until_done(request.future, _patience(deadline)):
                    raise self._pending()
                self._accept(request.future.result(), deadline)
            finally:
                request.future.cancel()  # after Ctrl-C or a time limit

    async def aadvance(self, timeout: float | None) -> None:
        """Do as `advance`."""
        import asyncio  # noqa: PLC0415 -- slow to import, and a running loop has already loaded it

        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while self._must_read():
            try:
                async with asyncio.timeout(_patience(deadline)):
                    page = await wrap_future(self._ask(deadline).future)
            except TimeoutError:
                raise self._pending() from None
            self._accept(page, deadline)

    def take(self) -> Chunk[T] | None:
        """Return the chunk that `advance` has waited for, or None at the end."""
        if (change := self._change) is None:
            return None
        items = decode_items(self._stream, change.items)
        chunk = Chunk(id=str(self._view.position(self._offset)), start=change.start, items=items)
        self._change = None
        return chunk

    def _must_read(self) -> bool:
        if self._error is not None:
            raise self._error.with_traceback(None)
        if self._is_opening:
            return self._job is None or self._resumed is not None
        return self._change is None and self._end is None

    @guarded
    def _ask(self, deadline: float) -> _Request:
        longest = state_of(self._app).connection.handover_timeout if self._is_opening else math.inf
        request = _Request(self._id, self._offset, deadline, longest, is_urgent=self._is_behind)
        _POLLER.get().submit(self._app, request)
        return request

    def _accept(self, page: JournalPage | None, deadline: float) -> None:
        if page is None:
            raise self._unknown()
        try:
            self._read(page)
        except BaseException as error:
            is_ours = isinstance(error, ResultNotKept | BadOption)
            self._error = error if is_ours else UsageError("This iterator was interrupted. Make a new one.")
            raise
        if self._must_read() and not self._is_behind:
            if page.hindrance is not None:
                raise page.hindrance
            if time.monotonic() >= deadline:
                raise self._pending()

    def _read(self, page: JournalPage) -> None:
        """Apply a page. At the journal's end, raise if anything is missing."""
        if page.job != self._job and not self._offset:  # a worker may merge a call later
            self._job, self._view = page.job, StreamView(page.job, name_of(self._stream))
        is_same = page.job == self._job and page.size_bytes >= self._offset
        if not is_same or (page.entries[0][0] if page.entries else page.size_bytes) != self._offset:
            raise self._gone()
        self._resume()
        for _, data in page.entries:
            if (entry := self._sequencer.admit(data)) is not None:
                self._view.apply(entry)
            self._offset += len(data)
            self._resume()
        self._is_behind = self._offset < page.size_bytes
        has_gap = self._sequencer.has_gap or self._view.has_gap
        if not self._is_behind:
            if has_gap or self._resumed is not None:
                raise self._gone() if has_gap else self._bad_id()
            if page.end is not None:
                self._view.finish()
            self._end = page.end
        change = None if has_gap and self._resumed is None else self._view.take()
        self._change = change if self._resumed is None else None

    def _resume(self) -> None:
        if (resumed := self._resumed) is not None and self._offset >= resumed.offset:
            if self._offset > resumed.offset or not self._view.resume(resumed):
                raise self._gone() if self._sequencer.has_gap else self._bad_id()
            self._resumed = None

    def _bad_id(self) -> BadOption:
        return BadOption(
            f"after={self._after!r:.80}: not the id of a chunk of stream {name_of(self._stream)!r} of job "
            f"{self._id}. Without after=, the stream is read from its first item."
        )

    def _gone(self) -> ResultNotKept:
        return ResultNotKept(
            f"Some items of stream {name_of(self._stream)!r} of job {self._id} are gone. On RabbitMQ, ledger_age and "
            "ledger_bytes set how long they are kept. A restore or a failover of the broker can also lose them.",
            id=self._id,
        )

    def _pending(self) -> ResultPending:
        return ResultPending(
            f"Stream {name_of(self._stream)!r} of job {self._id} had no chunk within {self.timeout or 0:g} s.",
            id=self._id,
        )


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
