"""An app's extension points: the hooks that users register, and the integrations that dibs provides."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from dibs.brokers.contract import Merged
from dibs.client.enqueuer import Send
from dibs.current import CurrentJob, arguments_of
from dibs.errors import BadArguments, BadTask
from dibs.model import codec
from dibs.model.headers import user_headers
from dibs.model.message import Message
lazy from dibs.functions.signature import Signature
lazy from dibs.model.deaths import DeathHandler
lazy from dibs.task import AnyTask


class JobCall:
    """A call that is being enqueued: the second argument of an `on_enqueue` hook."""

    __slots__ = ("_message", "_signature")

    def __init__(self, message: Message, signature: Signature | None) -> None:
        self._message = message
        self._signature = signature

    def __repr__(self) -> str:
        """Name the job and its task, never its arguments."""
        return f"JobCall(id={self.id!r}, task={self.task!r}, queue={self.queue!r})"

    @property
    def id(self) -> str | None:
        """The job's id, unless a unique call is then merged into another job. None in `schedules.put`."""
        return self._message.id or None

    @property
    def task(self) -> str:
        """The task's name."""
        return self._message.task or ""

    @property
    def queue(self) -> str:
        """The job's queue."""
        return self._message.queue

    @property
    def arguments(self) -> dict[str, Any]:
        """As `CurrentJob.arguments`. An argument that contains the `output` or `ended` of another call is `...`."""
        return arguments_of(self._message, self._signature)


class TakesCall(NamedTuple):
    """An `on_enqueue` hook that requires the `JobCall`."""

    func: Callable[[dict[str, Any], JobCall], object]


class Around(NamedTuple):
    """A hook that returns a context manager for each run."""

    hook: Callable[[CurrentJob], Any]
    is_for_coroutines: bool = False


class Integration(NamedTuple):
    """The hooks of `dibs.otel` or `dibs.sentry`."""

    #: Outside of the users' hooks, so that it sees their errors.
    around: Around
    #: Wraps the broker's `send`, for jobs and raw messages.
    around_send: Callable[[Send, Sequence[Message]], Merged] | None = None
    #: Called in the run's context with an exception that makes the job a dead letter.
    on_failure: Callable[[CurrentJob, BaseException], None] | None = None
    #: Blocks until the reports of `on_failure` are sent. An executor calls it on a thread after a coroutine's death.
    flush: Callable[[], None] | None = None
    #: Returns a warning for the worker's log if the integration cannot work. Called after the start hooks.
    check: Callable[[], str | None] | None = None
    #: Returns a context manager for each call of a step, given the job and the step's name.
    around_step: Callable[[Message, str], Any] | None = None


class Hooks:
    """All hooks of one app, in the order of their registration."""

    def __init__(self) -> None:
        self.on_start: list[Callable[[], Any]] = []
        self.on_stop: list[Callable[[], Any]] = []
        self.on_enqueue: list[Callable[[dict[str, Any]], object] | TakesCall] = []
        #: From `app.header`: whether each header is part of unique keys. The tasks share this dict.
        self.headers: dict[str, bool] = {}
        self.on_dead: list[DeathHandler] = []
        #: Called on the thread of each step with its name, and of each `Checkpoint.save` with "". They may refuse it.
        self.before_save: list[Callable[[str], None]] = []
        self.integrations: dict[str, Integration] = {}
        #: Outermost first.
        self.arounds: list[Around] = []
        #: The names of the integrations' tasks. No hook wraps them, so a broken hook cannot stop a report.
        self.integration_tasks: set[str] = set()

    def install(self, name: str, integration: Integration) -> None:
        """Add an integration, or replace the one of that name."""
        count = len(self.integrations)
        self.integrations[name] = integration
        self.arounds[:count] = [each.around for each in self.integrations.values()]

    def only_integrations(self) -> Hooks | None:
        """Return the integrations without the users' hooks, or None if there are none."""
        hooks = Hooks()
        for name, integration in self.integrations.items():
            hooks.install(name, integration)
        return hooks if hooks.arounds else None

    def check_integrations(self) -> list[str]:
        """Return a warning for each integration that cannot work in this process."""
        return [warning for each in self.integrations.values() if each.check and (warning := each.check())]

    def flushes(self) -> list[Callable[[], None]]:
        """Return the integrations' `flush` functions."""
        return [each.flush for each in self.integrations.values() if each.flush]

    def names_in_worker(self) -> list[str]:
        """Return the names of the users' `on_start`, `on_stop` and `around` hooks."""
        arounds = [each.hook for each in self.arounds[len(self.integrations) :]]
        return [str(name_of(hook)) for hook in (*self.on_start, *self.on_stop, *arounds)]

    def add_headers(
        self, message: Message, task: AnyTask | None = None, inherited: Mapping[str, Any] | None = None
    ) -> Message:
        """Return a job's message with the headers of `on_enqueue`. Its own headers win. `task` may be unknown.

        The hooks can change or remove the headers that a child has `inherited`.
        """
        given = {**inherited, **message.headers} if inherited else message.headers
        headers = codec.decode(codec.encode(user_headers(given))) if given else {}
        for hook in self.on_enqueue:
            before = [*headers.values()]
            try:
                if isinstance(hook, TakesCall):
                    result = hook.func(headers, JobCall(message, None if task is None else task.signature))
                else:
                    result = hook(headers)
            except Exception as error:
                blame(error, "on_enqueue", hook)
                raise
            # A lambda with `pop` or `setdefault` returns a header's value. Any other dict is ambiguous.
            is_new = isinstance(result, Mapping) and result not in ({}, headers)
            if is_new and not any(result is each for each in (*before, *headers.values())):
                raise BadTask(
                    f"The on_enqueue hook {name_of(hook)} returned a dict, which has no effect. Change its argument "
                    'instead, as in headers["tenant"] = "acme", and return nothing.'
                )
            try:
                headers = codec.copy_job_headers(headers)
            except BadArguments as error:
                raise BadArguments(f"The on_enqueue hook {name_of(hook)} set an invalid header. {error}") from None
        return replace(message, headers=headers | message.headers)


def blame(error: BaseException, kind: str, hook: object) -> None:
    """Add a hook's name to the traceback of its error."""
    add_note(error, f"Raised by the {kind} hook {name_of(hook)}.")


def add_note(error: BaseException, note: str) -> None:
    """Add a line to the traceback of an error, once."""
    with suppress(AttributeError, TypeError):  # a frozen exception takes no note
        if note not in getattr(error, "__notes__", ()):
            error.add_note(note)


def name_of(hook: object) -> str:
    """Return the name of a function, a partial or a callable object. Its repr might show a secret."""
    hook = hook.func if isinstance(hook, TakesCall) else hook
    hook = getattr(hook, "func", hook)
    return getattr(hook, "__qualname__", type(hook).__qualname__)
