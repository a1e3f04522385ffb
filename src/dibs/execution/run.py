"""One delivery, run: from its message to its outcome. Knows no broker.

What follows a failure is decided here, as a value that the supervisor records.
"""

from __future__ import annotations

import inspect
import logging
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from dibs.current import RUNNING, CurrentJob, Watch
from dibs.errors import BadArguments, ResultPending
from dibs.execution.exits import FORKS, exit_child, is_success
from dibs.execution.lazy import Body, find_unevaluated
from dibs.functions.function import Unreadable
from dibs.job import Prepared
from dibs.listener import Listener
from dibs.model import codec
from dibs.model.message import Message, now_ms
from dibs.outcome import (
    LOG_LINES,
    RESULT_BYTES,
    Bury,
    Cancelled,
    Dead,
    Done,
    JobTimeout,
    Outcome,
    Retry,
    RetryIn,
    Run,
    clip_error,
)
from dibs.task import AnyTask, ErrorKinds, Policy
from dibs.text.escaping import visible
from dibs.text.logformat import FORMAT, one_line

if TYPE_CHECKING:
    from concurrent.futures import Future

#: A job of an unknown task waits at least and at most so long between tries, in seconds.
_UNKNOWN_WAITS = (1.0, 60.0)
#: How much is shown of a result that is too large to be kept, in characters.
_SHOWN = 200
#: Seconds in which a job that is over is known to be, or another process may run it.
_PATIENCE = 5.0
#: Said of a private job's result without a JSON form: why it has none may tell what it is.
_OF_PRIVATE = "The result is not kept: it has no JSON form."
_UNEVALUATED = "task returned work that was never evaluated; finish it inside the task type=%s job=%s task=%s"
_UNSTARTED = (
    "never ran: a decorator returned without starting the function's body. The decorator must call a plain function, "
    "await a coroutine function, and iterate over a generator."
)


class Unwatched:
    """A run that nothing interrupts, nobody takes away and nobody listens to: `app.drain()`."""

    keeps_log = False
    is_cancelled = False

    def call(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call the function."""
        __tracebackhide__ = True
        return function(*args, **kwargs)

    def why_cancelled(self, error: BaseException) -> BaseException | None:
        """Return None: whoever runs the coroutine has cancelled it, or what it waited for was."""
        del error
        return None

    def is_lost(self) -> bool:
        """Return False."""
        return False

    def progress(self, done: float, total: float | None, note: str) -> None:
        """Hear nothing."""

    def wait_for(self, id: str, ending: Future[Any]) -> None:  # noqa: A002 -- the word of the API
        """Raise unless that job ends soon: nothing else is run here meanwhile."""
        from concurrent.futures import wait  # noqa: PLC0415 -- an executor may need none of it

        wait([ending], _PATIENCE)
        if not ending.done():
            raise ResultPending(
                f"Job {id} is not over, and nobody runs it while app.drain() runs this one. Hand it over at the end "
                "of the task, or give result() a timeout.",
                id=id,
            )

    def log(self, lines: Sequence[str]) -> None:
        """Keep nothing."""

    def lines(self) -> list[str]:
        """Return nothing."""
        return []


class Call(msgspec.Struct, frozen=True):
    """A function with its arguments decoded, ready to run."""

    message: Message
    function: Callable[..., Any]
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    policy: Policy
    is_async: bool
    #: Set if decorators wrap the function.
    body: Body | None = None

    def run(self, watch: Watch, *, passing: tuple[type[BaseException], ...] = ()) -> Outcome:
        """Run a plain function and judge how it ended.

        Args:
            watch: calls the function.
            passing: what is to pass through rather than be judged: the user's Ctrl-C in `app.drain()`. An
                executor has no terminal, so there it can only be the task's own doing.
        """
        __tracebackhide__ = True
        token = RUNNING.set(CurrentJob(self.message, watch))
        started, depth = now_ms(), FORKS.depth
        if self.body is not None:
            self.body.begin()
        try:
            result = watch.call(self.function, self.args, self.kwargs)
        except BaseException as error:
            if FORKS.depth != depth:
                exit_child(error)
            if isinstance(error, passing):
                raise
            return self._raised(watch, error, started)
        finally:
            RUNNING.reset(token)
        if FORKS.depth != depth:
            exit_child(None)
        run = Run(started, now_ms(), watch.lines())
        if result is None and self.body is None:  # most jobs
            return Done(b"null", None, run)
        if type(result) not in codec.SCALARS and inspect.isawaitable(result):
            return self._never_ran(
                result,
                "is no coroutine function, but returned something to await, so nothing of it ran. If a decorator "
                "hides the coroutine function, make the decorator's own function `async def`.",
                run,
            )
        return self._done(result, run)

    async def arun(self, watch: Watch, *, passing: tuple[type[BaseException], ...] = ()) -> Outcome:
        """Run a coroutine function and judge how it ended; a cancellation that is not `watch`'s passes on."""
        import asyncio  # noqa: PLC0415 -- who runs this has it imported

        __tracebackhide__ = True
        token = RUNNING.set(CurrentJob(self.message, watch))
        started, depth = now_ms(), FORKS.depth
        if self.body is not None:
            self.body.begin()
        try:
            result = await self.function(*self.args, **self.kwargs)
        except BaseException as error:
            if FORKS.depth != depth:
                exit_child(error)
            if isinstance(error, passing):
                raise
            cause = None
            if isinstance(error, asyncio.CancelledError):
                cause, running = watch.why_cancelled(error), asyncio.current_task()
                if cause is None and running is not None and running.cancelling():
                    raise
            return self._raised(watch, cause or error, started)
        finally:
            RUNNING.reset(token)
        if FORKS.depth != depth:
            exit_child(None)
        run = _over(watch, started)
        if inspect.iscoroutine(result):
            why = "returned a coroutine that nobody awaited, so nothing of that ran. Write `return await …`."
            return self._never_ran(result, why, run)
        return self._done(result, run)

    def _done(self, result: Any, run: Run) -> Outcome:
        """Return the outcome of a run that returned. A result that can't be kept is no reason to do it again."""
        if self.body is not None and self.body.has_not_run(result):
            return self._never_ran(result, _UNSTARTED, run)
        try:
            data = codec.encode(result)
        except BadArguments as error:
            if (kind := find_unevaluated(result)) is not None:
                run = self._warn_unevaluated(kind, run)
            return Done(None, _OF_PRIVATE if self.message.is_private else f"The result is not kept. {error}", run)
        if type(result) is Prepared:
            run = self._warn_unevaluated("Prepared", run)
        if len(data) <= RESULT_BYTES:
            return Done(data, None, run)
        note = f"The result is not kept: {len(data)} bytes of JSON, where {RESULT_BYTES} are the most."
        if not self.message.is_private:
            note += f" It begins: {visible(data[: _SHOWN * 4].decode('utf-8', 'replace')[:_SHOWN])}"
        return Done(None, note, run)

    def _warn_unevaluated(self, kind: str, run: Run) -> Run:
        """Log the warning, and add it to the run's log whatever the logging configuration is."""
        message = self.message
        fields = tuple(map(one_line, (kind, message.id, message.task or "none")))
        logging.getLogger("dibs.job").warning(_UNEVALUATED, *fields)
        if message.is_private:
            return run
        record = logging.LogRecord("dibs.job", logging.WARNING, "", 0, _UNEVALUATED, fields, None)
        return msgspec.structs.replace(run, log=[*run.log, logging.Formatter(FORMAT).format(record)][-LOG_LINES:])

    def _raised(self, watch: Watch, error: BaseException, started: int) -> Outcome:
        """Return the outcome of a run that raised. What it raises because it is cancelled is no failure."""
        run = _over(watch, started)
        if watch.is_cancelled:
            return Cancelled(run)
        return self._done(None, run) if is_success(error) else self.judge(error, run)

    def _never_ran(self, result: Any, why: str, run: Run) -> Outcome:
        """Return the outcome of a function that returned before its work had started."""
        if inspect.iscoroutine(result):
            result.close()
        name = getattr(self.function, "__qualname__", repr(self.function))
        return Dead("failed", f"{name} {why}", run=run)

    def judge(self, error: BaseException, run: Run | None = None) -> Outcome:
        """Return what is to follow a run that raised."""
        policy, message = self.policy, self.message
        parts = list(_parts(error))
        text = _describe(error)
        if any(isinstance(part, (Bury, policy.bury_on)) for part in parts):
            return Dead("buried", text, run=run)
        asked_for = next((part for part in parts if isinstance(part, Retry)), None)
        is_wanted = asked_for is not None or policy.retry_on is None or _is_all(error, policy.retry_on)
        if not is_wanted or message.attempt > policy.retries:
            return Dead("failed", text, run=run)
        asked = None if asked_for is None else asked_for.delay
        delay = policy.backoff.delay_after(message.attempt) if asked is None else asked
        return RetryIn(delay, message.after_failure(text), run)

    def judge_overtime(self) -> Outcome:
        """Return what is to follow a run that took longer than its time limit."""
        return self.judge(JobTimeout(overtime_text(self.policy.timeout or 0.0)))


def overtime_text(timeout: float) -> str:
    """Say that a run took longer than so many seconds."""
    return f"The job ran longer than its time limit of {timeout:g} s."


class Runner:
    """Finds the function for a message. Shared by the threads of an executor; holds no state of a run."""

    def __init__(
        self, tasks: Mapping[str, AnyTask], listeners: Mapping[str, Listener], *, unknown_task_limit: float
    ) -> None:
        self._tasks = tasks
        self._listeners = listeners
        self._unknown_task_limit = unknown_task_limit
        self._task_bodies = {name: Body.of(task.function) for name, task in tasks.items()}
        self._listener_bodies = {queue: Body.of(listener.function) for queue, listener in listeners.items()}

    def begin(self, message: Message) -> Call | Outcome:
        """Return the call that a message asks for, or what becomes of it where there is none to make."""
        if message.expires is not None and (late := now_ms() - message.expires) > 0:
            return _expired(message, late / 1000)
        if message.task is None:
            return self._begin_plain(message)
        task = self._tasks.get(message.task)
        if task is None:
            return self._begin_plain(message) if self._is_plain(message) else self._unknown(message, message.task)
        try:
            args, kwargs = task.signature.decode(message.body)
        except Unreadable as error:
            return Dead("unreadable", clip_error(str(error)))
        except BadArguments as error:
            return Dead("bad-arguments", clip_error(str(error)))
        body = self._task_bodies.get(message.task)
        return Call(message, task.function, args, kwargs, task.policy, task.is_async, body)

    def _is_plain(self, message: Message) -> bool:
        """Tell whether a message with an unknown `type` is another program's message for an `@app.consumer`."""
        return (
            "type" in message.properties
            and message.queue in self._listeners
            and all(task.options.queue != message.queue for task in self._tasks.values())
        )

    def _begin_plain(self, message: Message) -> Call | Outcome:
        listener = self._listeners.get(message.queue)
        if listener is None:
            return Dead(
                "no-consumer",
                f"A plain message (it names no task) for queue {message.queue!r}, for which this worker has no "
                "@app.consumer.",
            )
        given = message
        if message.headers or message.properties:  # what the function does to its own is not to come again
            from copy import deepcopy  # noqa: PLC0415 -- few need it

            headers, properties = deepcopy(message.headers), deepcopy(message.properties)
            given = msgspec.structs.replace(message, task=None, headers=headers, properties=properties)
        return Call(
            message=message,
            function=listener.function,
            args=(given,),
            kwargs={},
            policy=listener.policy,
            is_async=listener.is_async,
            body=self._listener_bodies.get(message.queue),
        )

    def _unknown(self, message: Message, name: str) -> Outcome:
        """Give the job back for a while: in a rolling deployment another worker knows the task."""
        now = now_ms()
        since = min(message.unknown_since or now, now)  # a stranger's may lie in the future, and would never be over
        waited = (now - since) / 1000
        text = (
            f"Job {message.id} names task {name!r}, which no worker that saw it knows. Import the module that "
            "defines it in the one that the worker is given. This one knows "
            f"{', '.join(sorted(self._tasks)) or 'none'}."
        )
        if waited >= self._unknown_task_limit:
            return Dead("unknown-task", clip_error(text))
        shortest, longest = _UNKNOWN_WAITS
        delay = min(max(waited / 2, shortest), longest, self._unknown_task_limit)
        return RetryIn(delay, msgspec.structs.replace(message, unknown_since=since, error=clip_error(text), due=None))


def _expired(message: Message, late: float) -> Dead:
    """Return what becomes of a job that could have been started only so many seconds too late."""
    if message.error is None:
        return Dead("expired", f"Expired {late:.1f} s before a worker was free to start it.")
    # Below what went wrong before, as Python prints an exception's notes. A job that has failed stays one that has.
    text = f"{message.error.rstrip()}\nExpired {late:.1f} s before it could be tried again."
    return Dead("failed" if message.attempt > 1 else "expired", clip_error(text))


class Tracing(Protocol):
    """Follows runs. It is `dibs.otel` that does."""

    def begin(self, call: Call) -> Call:
        """Return the call such that it is followed."""
        ...


class TracedRunner(Runner):
    """One whose calls are followed."""

    def __init__(self, *registered: Any, tracing: Tracing, unknown_task_limit: float) -> None:
        super().__init__(*registered, unknown_task_limit=unknown_task_limit)
        self._tracing = tracing

    def begin(self, message: Message) -> Call | Outcome:
        """Find the call, and have it followed."""
        begun = super().begin(message)
        return self._tracing.begin(begun) if isinstance(begun, Call) else begun


def make_runner(
    tasks: Mapping[str, AnyTask],
    listeners: Mapping[str, Listener],
    tracing: Tracing | None,
    *,
    unknown_task_limit: float,
) -> Runner:
    """Return what finds the functions of an app; without tracing a job pays nothing for it."""
    if tracing is None:
        return Runner(tasks, listeners, unknown_task_limit=unknown_task_limit)
    return TracedRunner(tasks, listeners, tracing=tracing, unknown_task_limit=unknown_task_limit)


def _over(watch: Watch, started: int) -> Run:
    """Return the record of a run that is over just now."""
    return Run(started, now_ms(), watch.lines())


def _parts(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and, as a TaskGroup wraps what its tasks raise, those in it."""
    yield error
    if isinstance(error, BaseExceptionGroup):
        for one in error.exceptions:
            yield from _parts(one)


def _is_all(error: BaseException, kinds: ErrorKinds) -> bool:
    """Tell whether an error is of these kinds, or a group of nothing else."""
    if isinstance(error, kinds):
        return True
    return isinstance(error, BaseExceptionGroup) and all(_is_all(one, kinds) for one in error.exceptions)


def _describe(error: BaseException) -> str:
    """Return the error with its traceback, from the task's own frame on: those around it hide themselves."""
    trace = error.__traceback__
    while trace is not None and "__tracebackhide__" in trace.tb_frame.f_code.co_varnames:
        trace = trace.tb_next
    return clip_error("".join(traceback.format_exception(type(error), error, trace)))
