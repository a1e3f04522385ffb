"""Passes batches of waiting jobs from the broker to an executor and back. See `dibs.brokers.reconciling`."""

import logging
import math
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from dibs.brokers.reconciling import MergeGuard, Reconciler, Standing, with_tasks
from dibs.execution.unknown_arguments import UnknownArguments
from dibs.execution.unknown_tasks import UnknownTasks
from dibs.model.keys import read_keys
from dibs.model.message import Message, now_ms
from dibs.outcome import Outcome, RetryIn
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import unpack_catalog
from dibs.text.logformat import one_line
from dibs.worker.frames import Ready, Revise, Revised, Superseded, TasksLoaded
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.features.rerouting import Rerouter

log = logging.getLogger("dibs.worker")

#: Seconds until a busy executor is first signalled to read its batch, and until another executor gets the batch.
_WAKE_DELAY, _TIMEOUT = 0.05, 5.0
#: The most executors that may die with one batch. Decoding its arguments may be what kills them.
_MOST_DEATHS = 3
#: Seconds between two reports of a long pass.
_LOG_INTERVAL = 10.0


@dataclass(slots=True)
class _Request:
    frame: Revise
    executor: ExecutorHandle | None = None
    sent: float = 0.0
    deaths: int = 0
    answer: Sequence[Message] | None = None


class Reconciling:
    """One worker's exchange with its reconciler. One request is under way at a time."""

    def __init__(self, reconciler: Reconciler, registration: Registration, ready: Ready) -> None:
        self._reconciler = reconciler
        self._registration = registration
        self._standing = Standing()
        self._guard = MergeGuard(registration.started)
        #: The missing tasks that `find_task` has not been asked for yet.
        self._to_find: set[str] = set()
        self._request: _Request | None = None
        self._number = 0
        self._counts: Counter[str] = Counter()
        self._log_due = 0.0
        self._unknown_tasks = UnknownTasks(ready.unknown_task_limit)
        self._unknown_arguments = UnknownArguments(ready.unknown_task_limit)
        #: The monotonic time at which `poll` must be called even without an event.
        self.due = math.inf

    @property
    def standing(self) -> Standing:
        """See `Reconciler.standing`."""
        return self._reconciler.standing

    @property
    def is_caught_up(self) -> bool:
        """Whether this worker has no waiting jobs left to update."""
        return self._request is None and not self._to_find and self._reconciler.is_caught_up

    def judge_unknown(self, message: Message, outcome: Outcome, rerouter: Rerouter) -> Outcome:
        """Return the outcome to store for a job with an unknown task or argument. It is passed on, or buried."""
        if message.task in unpack_catalog(self._registration.catalog).tasks:
            outcome = self._unknown_arguments.judge(message, outcome, now_ms())
            if not isinstance(outcome, RetryIn):
                return outcome
            delay = rerouter.choose_delay(message.id, outcome.delay, time.monotonic(), is_sure=False)
            return replace(outcome, delay=delay)
        is_served_elsewhere = message.queue in self._standing.elsewhere.get(message.task or "", ())
        if is_served_elsewhere and isinstance(outcome, RetryIn):
            return replace(outcome, delay=rerouter.choose_delay(message.id, outcome.delay, time.monotonic()))
        return self._unknown_tasks.judge(message, outcome, now_ms())

    def waits_for(self, executor: ExecutorHandle) -> bool:
        """Return whether this executor owes an answer."""
        return self._request is not None and self._request.executor is executor

    def poll(self, executors: Sequence[ExecutorHandle]) -> None:
        """Store an answer, and send the next batch. Can raise `BrokerError`."""
        if self._request is not None and self._request.answer is not None:
            self._store(self._request.frame, self._request.answer)
        if self._request is None:
            if self._to_find:
                self._ask([], sorted(self._to_find))
                self._to_find.clear()
            elif batch := self._reconciler.take():
                self._ask(list(batch), [])
        if self._request is not None:
            self._pursue(self._request, executors)
        if self._counts and (self.is_caught_up or time.monotonic() >= self._log_due):
            self._report()

    def follow_standing(self, executors: Sequence[ExecutorHandle]) -> None:
        """Tell the executors whose declarations count. Call this before they get the jobs that were received."""
        before, self._standing = self._standing, self._reconciler.standing
        if self._standing is before:
            return
        self._guard.follow(self._standing)
        self._unknown_tasks.set_known(frozenset(self._standing.elsewhere), now_ms())
        self._to_find |= self._standing.missing - before.missing
        if self._to_find:
            self.due = 0.0
        if self._standing.overruled != before.overruled:
            for executor in executors:
                if executor.lifecycle.is_ready:
                    executor.link.post(Superseded(self._standing.overruled))

    def on_ready(self, executor: ExecutorHandle) -> None:
        """Send the superseded declarations to a new executor."""
        if self._standing.overruled:
            executor.link.post(Superseded(self._standing.overruled))

    def on_frame(self, frame: Revised | TasksLoaded) -> None:
        """Declare the tasks that an executor has loaded, or keep its answer for the next `poll`."""
        if isinstance(frame, TasksLoaded):
            registration = with_tasks(self._registration, frame.tasks)
            if registration != self._registration:
                self._registration = registration
                self._reconciler.update(registration)
        elif self._request is not None and self._request.frame.number == frame.number:
            self._request.answer, self._request.executor = frame.messages, None

    def close(self) -> None:
        """Leave the rest to other workers."""
        self._report()
        self._reconciler.close()

    def _ask(self, messages: list[Message], missing: list[str]) -> None:
        self._number += 1
        self._request = _Request(Revise(self._number, messages, missing))

    def _pursue(self, request: _Request, executors: Sequence[ExecutorHandle]) -> None:
        now = time.monotonic()
        if request.executor is not None and request.executor not in executors:
            request.executor = None
            request.deaths += 1
        if request.deaths >= _MOST_DEATHS:
            text = "executors died while they updated waiting jobs; these are updated at their turn jobs=%d"
            log.warning(text, len(request.frame.messages))
            request.answer, self.due = (), 0.0
            return
        others = [executor for executor in executors if executor is not request.executor and _can_revise(executor)]
        if others and (request.executor is None or now - request.sent >= _TIMEOUT):
            request.executor, request.sent = min(others, key=lambda executor: len(executor.running)), now
            request.executor.link.post(request.frame)
            self.due = now + _WAKE_DELAY
        elif request.executor is None:
            self.due = math.inf  # until an executor is ready
        elif now >= self.due:
            if request.executor.running:  # it may read nothing until a job ends
                request.executor.process.wake()
            self.due = now + min(max(now - request.sent, _WAKE_DELAY), _TIMEOUT)

    def _store(self, asked: Revise, revised: Sequence[Message]) -> None:
        self._request, self.due = None, math.inf
        if asked.missing:
            return
        revised = self._guard.choose(asked.messages, revised, self._reconciler.standing)
        self._reconciler.store(revised)
        if not self._counts:
            self._log_due = time.monotonic() + _LOG_INTERVAL
        follow_ups = {each.id for each in asked.messages if _is_follow_up(each)} if revised else set()
        self._counts.update(message.task or "" for message in revised if message.id not in follow_ups)

    def _report(self) -> None:
        for task, count in sorted(self._counts.items()):
            log.info("waiting jobs updated to their task's options task=%s jobs=%d", one_line(task), count)
        self._counts.clear()


def _is_follow_up(message: Message) -> bool:
    """Tell whether `mark_follow_up` may have taken an option from a job, which it gets back without a deployment."""
    keys = read_keys(message.headers)
    return keys is not None and bool(keys.follows) and not keys.skips


def _can_revise(executor: ExecutorHandle) -> bool:
    """Return whether an executor may get a batch. A death in quarantine would be blamed on the suspect."""
    lifecycle = executor.lifecycle
    return lifecycle.is_ready and not (lifecycle.is_retired or lifecycle.is_quarantine)
