"""A job as its callers see it.

`Job` is the handle of an enqueued job, which waits for its result. `Prepared` is a call that is not yet enqueued, and
`Ended` tells a job of a flow how one of its inputs ended.
"""

import itertools
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Generic, Literal, TypeVar, assert_never, cast
lazy import asyncio
lazy from concurrent.futures import Future

import msgspec

from dibs.brokers.contract import Broker
from dibs.client import unserved
from dibs.client.guard import guarded, wait_until_done
from dibs.client.polling import LAG
from dibs.client.state import JobReader, state_of, view_of
from dibs.client.watch import Watcher
from dibs.current import watch_here
from dibs.errors import (
    BadArguments,
    BadOption,
    BadTask,
    BrokerBusy,
    BrokerError,
    BrokerUnavailable,
    JobFailed,
    ResultCancelled,
    ResultError,
    ResultNotKept,
    ResultPending,
    UnknownJob,
    UsageError,
)
from dibs.ledger.job_info import Depth, Ending, JobInfo, Status
from dibs.model.amounts import check_seconds
from dibs.model.backoff import Backoff
from dibs.model.codec import CallMark
from dibs.model.message import Message
from dibs.model.options import Options
from dibs.model.sizes import check_batch
from dibs.model.values import Value
from dibs.process.deadlines import within
from dibs.process.threads import in_thread, wrap_future
from dibs.system.forks import PID
from dibs.text import migration_hints
lazy from dibs.client.chunks import AsyncChunkIterator, ChunkIterator
lazy from dibs.client.placeholder import Placeholder
lazy from dibs.client.streams import Reader, cursor_of
lazy from dibs.ledger.ledger import Ledger
lazy from dibs.stream import Stream

#: Seconds between two reads of a record that is late.
_PAUSE = 0.05
#: Seconds of waiting for a result before the first check for a consumer, and the longest time between two checks.
_CHECK_AFTER, _CHECK_EVERY = 5.0, 60.0
#: In seconds: 63 bits of nanoseconds.
_LONGEST_TIMEOUT = 9_223_372_036

#: The task's return type.
R_co = TypeVar("R_co", covariant=True)
#: The type of a stream's items.


@migration_hints.explain_attributes(migration_hints.JOB_ATTRIBUTES)
class Job(msgspec.Struct, Value, Generic[R_co], frozen=True, eq=False):
    """One enqueued call of a task. `R_co` is the task's return type.

    Every method asks the broker; nothing is cached.
    """

    #: UUIDv7, or the caller's own.
    id: str
    _source: JobReader
    #: The task's name; "" if only the id is known.
    task: str = ""
    #: The queue's name; "" if only the id is known.
    queue: str = ""
    #: The pid of the process that enqueued it, and the time on its monotonic clock. None if they are unknown.
    _enqueued: tuple[int, float] | None = None

    @classmethod
    def of(cls, messages: Sequence[Message], source: JobReader, *, is_ours: bool) -> list[Job[Any]]:
        """Return the jobs of these messages. `is_ours` means that this process has just enqueued them."""
        enqueued = (PID.get(), time.monotonic()) if is_ours else None
        return [cls(each.id, source, each.task or "", each.queue, enqueued) for each in messages]

    @property
    def _broker(self) -> Broker:
        return view_of(self._source)

    def __repr__(self) -> str:
        """Name the job and its task, but never the arguments."""
        return f"Job(id={self.id!r}, task={self.task!r}, queue={self.queue!r})"

    def status(self) -> Status:
        """Return "pending", "delayed", "ready", "running", "done", "dead" or "cancelled".

        A job is "pending" while it waits for other jobs of its flow.

        Raises:
            UnknownJob: the job does not exist, or its record was removed.
            BrokerError: the broker failed; `LedgerUnavailable` if it keeps no ledger.
        """
        return self._ask(lambda ledger: ledger.status(self.id))

    def info(self) -> JobInfo:
        """Return the job's record: times, tags, runs, error, progress and log.

        Raises:
            UnknownJob, BrokerError: see `status`.
        """
        return self._read("whole")

    def watch(self) -> Watcher:
        """Yield a `JobInfo` at once and after each change of status or progress, with `for` or `async for`.

        The last one is done, dead or cancelled, and has all fields of `info()`. The others are as in a list of jobs.
        One thread polls for all watchers of an app, at least once a second, so a shorter state may be skipped.

        Raises:
            UnknownJob: the job does not exist, or it was removed: purged, moved, or finished with `keep=0`.
            BrokerError: see `status`.
        """
        return Watcher(self._source, self.id, self._unknown)

    def stream[T](
        self, stream: Stream[T], *, after: str | None = None, timeout: float | None = None
    ) -> ChunkIterator[T]:
        """Return an iterator over the chunks of a stream, which ends when the job has ended.

        A reader may come at any time while the job is kept, and has no connection of its own. Its iterator waits
        through an outage of the broker. The iterator's method `sse()` yields the chunks as server-sent events.

        Args:
            stream: the `Stream` that the task writes.
            after: the id of the last chunk that the reader has had. None or "" reads from the first item.
            timeout: the most seconds to wait for each chunk. The iterator then raises `ResultPending`, and can go on.

        Raises:
            UnknownJob: the job does not exist. The iterator raises it if the job is removed later.
            BadOption: `after` is not the id of a chunk of this job and stream.
            ResultNotKept: some items are gone. The iterator may raise it too.
            BrokerError: see `status`.
        """
        return ChunkIterator(self._reader(stream, after, timeout).open(), stream)

    def result(self, timeout: float | None = None) -> R_co:
        """Wait for the job to end, and return its result, decoded to the task's return annotation.

        Inside a task, pass a timeout: a waiting task keeps its slot, so the awaited job may find none. After five
        seconds, a warning is logged if the job's queue is paused or has no consumer.

        Args:
            timeout: the most seconds to wait; 0 does not wait, None waits without a limit. It also holds in an
                outage, but the broker gets at least two seconds for each answer.

        Raises:
            JobFailed: the job is dead. The error has the exception's type, message and traceback.
            ResultCancelled: the job was cancelled.
            ResultNotKept: the job is done, but its result was not kept or does not match the annotation.
            ResultPending: the wait timed out. It is a `TimeoutError`. Checking for a consumer adds up to a second.
            UnknownJob, BrokerError: see `status`.
        """
        timeout = _check_timeout(timeout)
        if (framework := state_of(self._source).framework) is not None:
            framework.transactions.check_wait(self.id)
        if timeout == 0:
            return within(0, lambda: self._result_of(self._read_ending()))
        with self._timing(timeout):
            return within(timeout, lambda: self._result_of(self._wait_for_end(timeout)))

    @guarded
    def cancel(self) -> Literal["cancelled", "requested", "over"]:
        """Cancel the job. Return "cancelled" if it was waiting, "over" if it had already ended, or "requested".

        "requested" means that the worker will stop the job, unless it ends first. A coroutine is cancelled, and a
        sync function gets `JobCancelled`. If the task ignores that, its executor is killed. On RabbitMQ the answer
        is always "requested". Every unfinished job that this one waits for is cancelled too. While one of them
        still runs, this job stays pending, and the answer is "requested".

        Raises:
            UnknownJob: the job does not exist, or its record was removed. Never raised on RabbitMQ.
            BrokerError: the request could not be stored.
        """
        answer = self._broker.cancel([self.id])[self.id]
        if answer == "unknown":
            raise self._unknown()
        return answer

    async def astatus(self) -> Status:
        """Call `status` without blocking the event loop."""
        return await state_of(self._source).in_any_thread(self.status)

    async def ainfo(self) -> JobInfo:
        """Call `info` without blocking the event loop."""
        return await state_of(self._source).in_any_thread(self.info)

    async def astream[T](
        self, stream: Stream[T], *, after: str | None = None, timeout: float | None = None
    ) -> AsyncChunkIterator[T]:
        """Do as `stream`, for `async for`. A reader that waits blocks neither the event loop nor a thread."""
        return AsyncChunkIterator(await self._reader(stream, after, timeout).aopen(), stream)

    async def acancel(self) -> Literal["cancelled", "requested", "over"]:
        """Call `cancel` without blocking the event loop."""
        return await state_of(self._source).in_thread(self.cancel)

    async def aresult(self, timeout: float | None = None) -> R_co:
        """Wait as `result` does, without blocking the event loop or a thread."""
        timeout, in_timed_thread = _check_timeout(timeout), state_of(self._source).in_timed_thread
        if (framework := state_of(self._source).framework) is not None:
            await framework.transactions.acheck_wait(self.id)
        with self._timing(timeout):
            ending = await (in_timed_thread(0, self._read_ending) if timeout == 0 else self._await_end(timeout))
            if not self.task and ending is not None and ending.result is not None:
                return await in_timed_thread(timeout, lambda: self._result_of(ending))  # it may read the task's name
            return self._result_of(ending)

    def _read(self, depth: Depth) -> JobInfo:
        return self._ask(lambda ledger: ledger.job(self.id, depth=depth))

    @guarded
    def _ask[T](self, ask: Callable[[Ledger], T | None]) -> T:
        broker = self._broker
        while (found := ask(broker.ledger)) is None:
            # On RabbitMQ, the ledger may not yet have a job that was enqueued just now.
            if broker.capabilities.is_ledger_exact or not self._is_fresh:
                raise self._unknown()
            time.sleep(_PAUSE)
        return found

    def _reader[T](self, stream: Stream[T], after: str | None, timeout: float | None) -> Reader:
        timeout = _check_timeout(timeout)
        return Reader(self._source, cursor_of(self.id, stream, after), timeout=timeout, unknown=self._unknown)

    @contextmanager
    def _timing(self, timeout: float | None) -> Iterator[None]:
        """Report an outage that outlasts a wait as its timeout, so that the caller can wait again."""
        start = time.monotonic()
        try:
            yield
        except (BrokerUnavailable, BrokerBusy) as error:
            if not timeout or time.monotonic() < start + timeout:
                raise
            text = f"{self._name()} could not be checked within {timeout:g} s. {error}"
            raise ResultPending(text, id=self.id) from error

    def _wait_for_end(self, timeout: float | None) -> Ending | None:
        start = time.monotonic()
        waiting = self._watch(timeout)
        try:
            if not self._wait(waiting, None if timeout is None else max(0, start + timeout - time.monotonic())):
                raise self._pending(timeout, self._explain())
            return waiting.result()
        finally:
            waiting.cancel()  # the caller may have been interrupted, as by Ctrl-C

    async def _await_end(self, timeout: float | None) -> Ending | None:
        waiting, limit = _Wait(lambda: self._watch(timeout)), asyncio.timeout(timeout)
        reporting = asyncio.create_task(self._areport())
        try:
            async with limit:
                begun = await in_thread(within, timeout, waiting.begin)
                return await wrap_future(begun)
        except TimeoutError:
            if not limit.expired():
                raise
            raise self._pending(timeout, await self._aexplain()) from None
        finally:
            reporting.cancel()
            waiting.end()

    def _wait(self, waiting: Future[Ending | None], timeout: float | None) -> bool:
        """Return whether the wait ended in time."""
        start, left = time.monotonic(), timeout
        for pause in _pauses():
            if left is not None and left <= pause:
                break
            if wait_until_done(waiting, pause):
                return True
            is_reported = self._report()
            left = None if timeout is None else max(0, start + timeout - time.monotonic())
            if is_reported:
                break
        return wait_until_done(waiting, left)

    async def _areport(self) -> None:
        """Check for a consumer in a separate asyncio task, so that busy threads cannot delay the result."""
        for pause in _pauses():
            await asyncio.sleep(pause)
            if await in_thread(within, 0, self._report):
                return

    @guarded
    def _report(self) -> bool:
        with suppress(BrokerError):  # the wait for the result reports a broken broker
            return unserved.report(self._broker, self.id, self.queue)
        return False

    @guarded
    def _explain(self) -> str:
        return unserved.explain(self._broker, self.id, self.queue)

    async def _aexplain(self) -> str:
        try:
            return await asyncio.wait_for(in_thread(within, 0, self._explain), unserved.TIMEOUT)
        except TimeoutError, BrokerError:  # all threads are busy, or the broker was never reached
            return ""

    @guarded
    def _watch(self, timeout: float | None) -> Future[Ending | None]:
        waiting = self._broker.ledger.watch(self.id, is_ours=self._is_ours)
        if timeout is None and not waiting.done() and (run := watch_here()) is not None:
            try:
                run.wait_for(self.id, waiting)
            except BaseException:
                waiting.cancel()
                raise
        return waiting

    @property
    def _is_ours(self) -> bool:
        """Whether this process enqueued the job. A forked child gets no replies for the jobs of its parent."""
        return self._enqueued is not None and self._enqueued[0] == PID.get()

    @property
    def _is_fresh(self) -> bool:
        """Whether this process enqueued the job so recently that the ledger may not have its record yet."""
        return self._is_ours and self._enqueued is not None and time.monotonic() <= self._enqueued[1] + LAG

    @guarded
    def _read_ending(self) -> Ending | None:
        """Return how the job ended, without waiting. Raise `ResultPending` if it is unfinished."""
        ledger = self._broker.ledger
        ending = ledger.endings([self.id]).get(self.id)
        if ending is None and (found := ledger.job(self.id, depth="summary")) is not None:
            raise self._pending(0, unserved.explain(self._broker, self.id, found.queue))
        return Ending(status="forgotten") if ending is None and self._is_ours else ending

    @guarded
    def _result_of(self, ending: Ending | None) -> R_co:
        """Return the job's result, or raise the error that explains why there is none."""
        if ending is None:
            raise self._unknown()
        if ending.status == "done" and ending.result is not None:
            return self._decode(ending.result, self.task or ending.task)
        raise _no_result(ending, self._name(), self.id)

    def _decode(self, result: bytes, task: str | None) -> R_co:
        if not task:
            found = self._broker.ledger.job(self.id, depth="summary")
            task = "" if found is None else found.task or ""
        try:
            value: R_co = self._source.read_result(task, result)
        except (BadArguments, BadTask) as error:
            raise ResultNotKept(
                f"{self._name()} is done, but its result cannot be decoded: {error} The raw JSON is in "
                "info().result.",
                id=self.id,
            ) from error
        return value

    def _pending(self, timeout: float | None, reason: str) -> ResultPending:
        waited = f"after {timeout:g} s of waiting" if timeout else "yet"
        return ResultPending(f"{self._name()} has not finished {waited}. {reason}".rstrip(), id=self.id)

    def _unknown(self) -> UnknownJob:
        cause = "It was never enqueued there, or its record was removed."
        if self.task and self._enqueued is None:  # only a job from a transaction has no time of its enqueue
            cause = "Its transaction has not committed, or its record was removed."
            cause += getattr(self._broker, "commit_advice", "")  # only the broker of a sandbox has it
        elif 8 <= len(self.id) < 32 and not self.id.strip("0123456789abcdef-"):
            cause += " If this is part of an id, give the whole id."
        return UnknownJob(f"No job {self.id!r} in {self._broker.location}. {cause}", id=self.id)

    def _name(self) -> str:
        return f"Job {self.id}" + (f" of task {self.task}" if self.task else "")


def _no_result(ending: Ending, name: str, job_id: str) -> ResultError:
    """Return the error for a job that has ended without a result."""
    match ending.status:
        case "done":
            return ResultNotKept(f"{name} is done. {ending.note or 'Its result was not kept.'}", id=job_id)
        case "forgotten":
            return ResultNotKept(
                f"{name} has ended or was removed, and its record is gone. The option keep= sets how long it stays.",
                id=job_id,
            )
        case "cancelled":
            return ResultCancelled(f"{name} was cancelled.", id=job_id)
        case "dead":
            hidden = "; its error is hidden because the task is private" * (ending.error is None)
            return JobFailed(
                f"{name} is dead ({ending.reason or 'no reason given'}){hidden}",
                id=job_id,
                reason=ending.reason or "",
                error=ending.error or "",
            )
        case _:
            assert_never(ending.status)


class Ended(msgspec.Struct, Value, Generic[R_co], frozen=True, omit_defaults=True):
    """How another job ended. A task receives it for `call.ended`. Annotate the parameter, as in `Ended[int]`."""

    #: The job's id.
    id: str
    status: Literal["done", "dead", "cancelled"]
    # `dibs.model.flows` writes these two.
    _kept: tuple[R_co, ...] = msgspec.field(default=(), name="kept")
    _detail: str = msgspec.field(default="", name="detail")

    def __repr__(self) -> str:
        """Name the job and its status, but never the result or the error."""
        return f"Ended(id={self.id!r}, status={self.status!r})"

    def result(self) -> R_co:
        """Return the job's result, without contacting the broker.

        Raises:
            JobFailed: the job is dead. The error has the first 200 characters of the exception, and no traceback.
            ResultCancelled: the job was cancelled.
            ResultNotKept: the job is done, but its result is not kept, is private, or has an unknown class.
        """
        if self._kept:
            return self._kept[0]
        reason, _, error = self._detail.partition(": ")
        ending = Ending(status=self.status, note=self._detail, reason=reason, error=error)
        raise _no_result(ending, f"Job {self.id}", self.id)


class Prepared(msgspec.Struct, Generic[R_co], frozen=True, gc=False):
    """A call that is checked and encoded, but not yet enqueued. Other calls can wait for it."""

    #: The message that will be enqueued.
    message: Message
    #: The options as they were given. A schedule applies them at each tick.
    options: Options | None = None
    #: The settings of `using`: the names of options, "key", and "tag=NAME" for each tag. A schedule keeps these.
    _own: frozenset[str] = frozenset()
    #: The namespace of its task's app.
    _namespace: str = ""
    #: The calls that it waits for.
    _inputs: tuple[Prepared[Any], ...] = ()
    #: The id of the flow in which it was enqueued, or its own id if it was enqueued alone.
    _stored_in: str | None = None
    #: Its task or `using` has set the priority, so it does not inherit one in a fan-out.
    _has_priority: bool = False
    #: This field has no JSON form, so the call has none. Its JSON would show a private task's arguments.
    _no_json: object = CallMark

    def __repr__(self) -> str:
        """Name the job and its task, but never the arguments."""
        return f"Prepared(id={self.message.id!r}, task={self.message.task!r}, queue={self.message.queue!r})"

    @property
    def id(self) -> str:
        """The id that the job will have, for `app.job(call.id)`."""
        return self.message.id

    @property
    def output(self) -> R_co:
        """A placeholder for the result. Pass it to another task, which then waits until this call is done.

        It may be inside a list, a dict or a dataclass, and a task may return it. Any other use raises `UsageError`.

        Raises:
            BadOption: the task is private.
        """
        if self.message.is_private:
            raise BadOption(
                f"Task {self.message.task} is private, so its result is not stored and cannot be passed on. To wait "
                "for the call, write other.using(after=call), or pass call.ended."
            )
        return cast("R_co", Placeholder(self, must_succeed=True))

    @property
    def ended(self) -> Ended[R_co]:
        """A placeholder like `output` that waits for any end, also a failure, and becomes an `Ended`."""
        return cast("Ended[R_co]", Placeholder(self, must_succeed=False))


def check_calls(prepared: Iterable[Prepared[Any]]) -> tuple[list[Prepared[Any]], bool]:
    """Return prepared calls as a list, and whether any of them waits for others.

    Raises:
        UsageError: an item is not a prepared call, but a task or a job, for example.
        TypeError: the calls are not iterable.
    """
    if isinstance(prepared, Prepared):
        raise TypeError("Pass the prepared call in a list: [task.prepare(...)].")
    if hasattr(prepared, "__aiter__") and not hasattr(prepared, "__iter__"):
        raise TypeError("Collect the prepared calls in a list first: [call async for call in calls].")
    calls = check_batch(prepared, "calls")
    try:
        return calls, any([call._inputs for call in calls])  # noqa: C419, SLF001 -- it must check them all
    except AttributeError:
        other = next(call for call in calls if not hasattr(call, "_inputs"))
        raise UsageError(
            f"One of the calls is of type {type(other).__name__}. Pass the result of task.prepare(...), "
            "as in app.enqueue_many([task.prepare(1), task.prepare(2)])."
        ) from None


def _pauses() -> Iterator[float]:
    return map(Backoff(first=_CHECK_AFTER, limit=_CHECK_EVERY, jitter=False).delay_after, itertools.count(1))


def _check_timeout(timeout: float | None) -> float | None:
    rule = "0 seconds or more, up to 292 years, or None to wait as long as it takes"
    return None if timeout is None else check_seconds("timeout", timeout, 0, _LONGEST_TIMEOUT, rule)


class _Wait:
    """A wait for a job's end that starts in another thread. The caller may cancel it before it has started."""

    def __init__(self, watch: Callable[[], Future[Ending | None]]) -> None:
        self._watch = watch
        self._future: Future[Ending | None] | None = None
        self._is_over = False

    def begin(self) -> Future[Ending | None]:
        """Start the wait, and return the future that receives the job's ending."""
        self._future = self._watch()
        if self._is_over:
            self._future.cancel()
        return self._future

    def end(self) -> None:
        """Cancel the wait, even if `begin` is still running."""
        self._is_over = True
        if self._future is not None:
            self._future.cancel()
