"""Runs the jobs of all apps of a sandbox, in the thread that asks for it.

Threads take turns, so that `on_start` and `on_stop` hooks do not overlap. A drain that must run during another one of
the same app shares the hooks of that drain.
"""

import copy
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context

from dibs.app import Dibs, hooks_of, make_runner
from dibs.client.state import state_of
from dibs.current import RUNNING, watch_here
from dibs.errors import UsageError
from dibs.execution.caller_loop import find_caller_loop
from dibs.execution.drain import drain
from dibs.model.message import Message, now_ms
from dibs.model.options import CHECK_AT
from dibs.outcome import Outcome
from dibs.process.threads import in_thread
from dibs.testing.broker import SandboxBroker
from dibs.testing.history import RecordedJob
from dibs.testing.transactions import WatchedConnections

#: Seconds after which other threads no longer wait for a turn. The running job may be waiting for one of them.
_TURN = 1.0
#: The longest wait for a job in another thread, and the time between two checks, in seconds.
_TIMEOUT, _POLL = 60.0, 0.005
#: Set in hooks and jobs.
_IS_INSIDE = ContextVar("dibs-inside-sandbox-worker", default=False)
#: The most jobs of a chain that may enqueue the next for a time that only the sandbox has reached.
_LONGEST_CHAIN = 100


class InlineWorker:
    """Owns the brokers of the apps that a test has used. Thread-safe."""

    def __init__(self, *, is_eager: bool, interrupts: bool, in_test_transaction: bool) -> None:
        self.is_eager = is_eager
        self.interrupts = interrupts
        self.transactions = WatchedConnections(in_test_transaction=in_test_transaction)
        self._loop_guard = LoopGuard()
        self.brokers: dict[Dibs, SandboxBroker] = {}
        #: All jobs, oldest first.
        self.history: list[tuple[Dibs, RecordedJob]] = []
        #: The context variables that each app's `on_start` hooks have set.
        self._contexts: dict[Dibs, Context] = {}
        self._lock = threading.Lock()
        #: Set when the current turn has taken too long. Each turn has its own.
        self._is_overdue = threading.Event()

    def broker_of(self, app: Dibs) -> SandboxBroker:
        """Return an app's broker, which is created at first use."""
        if app not in self.brokers:
            self.brokers.setdefault(app, SandboxBroker(self, lambda job: self.history.append((app, job))))
        return self.brokers[app]

    def flush(self) -> None:
        """Enqueue the jobs of transactions that have committed."""
        if self.transactions.flush():
            self.on_send(())

    def on_send(self, jobs: Sequence[RecordedJob]) -> None:
        """In eager mode, run the ready jobs. Those that a job enqueues run after it, so a chain has any length."""
        if self.is_eager and not _is_inside():
            self.drain()
            _wait_while(lambda: any(job.read().status == "running" for job in jobs if job.final_status is None))

    def on_wait(self, broker: SandboxBroker, job: RecordedJob) -> None:
        """Run an awaited job if another job waits for it, or in eager mode."""
        if _is_inside():
            self._drain_app(next(app for app, each in self.brokers.copy().items() if each is broker), job)
        elif self.is_eager:
            self.drain()

    def drain(self) -> list[Outcome]:
        """Run jobs until no app has a ready one."""
        outcomes: list[Outcome] = []
        last = None  # not drained twice in a row: an `on_stop` hook that enqueues would never let this end
        with self._turn():
            while True:
                if self.transactions.flush():
                    last = None
                apps = filter(self._has_work, self.brokers.copy())
                if (app := next((app for app in apps if (app, self.queues_of(app)) != last), None)) is None:
                    return outcomes
                last = app, self.queues_of(app)
                outcomes += self._drain_app(app)
                self._loop_guard.raise_if_endless()

    def queues_of(self, app: Dibs) -> frozenset[str]:
        """Return an app's queues, including those of its families that have been used."""
        return state_of(app).queues.in_use(self.brokers[app])

    def failed_jobs(self) -> list[Message]:
        """Return the jobs that have raised an exception and have not succeeded since."""
        unfinished = (job.read().message for _, job in self.history if job.final_status != "done")
        return [message for message in unfinished if message.error]

    def _has_work(self, app: Dibs) -> bool:
        return self.brokers[app].has_work(self.queues_of(app), state_of(app).gating.extended_limits)

    @contextmanager
    def _turn(self) -> Iterator[None]:
        while True:
            current = self._is_overdue
            if self._lock.acquire(timeout=0 if current.is_set() else _TURN):
                break
            if current is self._is_overdue:
                current.set()
                yield
                return
        try:
            yield
        finally:
            self._is_overdue = threading.Event()
            self._lock.release()

    def _drain_app(self, app: Dibs, awaited: RecordedJob | None = None) -> list[Outcome]:
        """Drain without the caller's context variables, which a real worker would not have either."""
        broker, hooks = self.brokers[app], copy.copy(hooks_of(app))
        if broker.count_consumers():
            context = self._contexts.get(app, Context())
            hooks.on_start, hooks.on_stop = [lambda: [each.set(value) for each, value in context.items()]], []
        else:
            hooks.on_start = [self._enter, *hooks.on_start, lambda: self._contexts.update({app: copy_context()})]
            hooks.on_stop = [lambda: _wait_for_other_drains(broker), *hooks.on_stop]
        queues, gating, caller = sorted(self.queues_of(app)), state_of(app).gating, find_caller_loop()
        return Context().run(drain, broker.awaiting(awaited), queues, make_runner(app), hooks, gating, caller=caller)

    def _enter(self) -> None:
        _IS_INSIDE.set(True)
        CHECK_AT.set(self._loop_guard.check)


def _is_inside() -> bool:
    return _IS_INSIDE.get() or watch_here() is not None  # `app.drain()` runs jobs too


async def _wait_for_other_drains(broker: SandboxBroker) -> None:
    """Their jobs may need the loop on which this waits."""
    if broker.count_consumers() > 1:
        await in_thread(_wait_while, lambda: broker.count_consumers() > 1)


def _wait_while(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + _TIMEOUT
    while condition() and time.monotonic() < deadline:
        time.sleep(_POLL)


class LoopGuard:
    """Stops a job that enqueues its next run by the real clock while the sandbox's clock is ahead.

    Each such run is due at once, so the test would never end.
    """

    def __init__(self) -> None:
        #: By job id: the length of the chain up to that job, and the real time of its enqueue in ms.
        self._links: dict[str, tuple[int, int]] = {}
        self._error: str | None = None

    def check(self, message: Message) -> None:
        """Note a message with `at=`, and raise `UsageError` in a job that makes the chain too long."""
        if (job := RUNNING.get(None)) is None or message.due is None:
            return
        real_now = time.time_ns() // 1_000_000
        length, booked = self._links.get(job.id, (0, real_now))
        # The time is still to come in reality, and the sandbox will gain nothing on the real clock by reaching it.
        if real_now < message.due <= now_ms() + real_now - booked + 1:
            if length >= _LONGEST_CHAIN:
                self._error = (
                    f"Task {job.task} keeps booking jobs for a time that the sandbox has already reached. The "
                    "sandbox moves only dibs' clock, not datetime.now() or Django's timezone.now(). Use delay=, "
                    "or patch that clock to return sandbox.now."
                )
                raise UsageError(self._error)
            length += 1
        self._links[message.id] = length, real_now

    def raise_if_endless(self) -> None:
        """Raise the error of `check` again, for the test. In the job it only caused a retry."""
        error, self._error = self._error, None
        if error is not None:
            raise UsageError(error)
