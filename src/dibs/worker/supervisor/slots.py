"""Decides which executor runs which delivery, and which executors are needed. It uses no broker and no process."""

import heapq
import itertools
import math
import time
from collections import deque
from collections.abc import Collection, Sequence

from dibs.brokers.batches import Ended, Group, join, parts_of
from dibs.model.checkpoints import read_steps
from dibs.model.message import Delivery
from dibs.model.start_marks import has_start_mark
from dibs.outcome import Released
from dibs.worker.supervisor.crashes import (
    KEPT_FREE,
    OF_DEATHS,
    judge_cancel,
    judge_death,
    judge_interruption,
    judge_return,
    mark_suspect,
    postpone,
    prepare_rerun,
    rate_interval,
)
from dibs.worker.supervisor.executors.executor_process import ExecutorExit
from dibs.worker.supervisor.executors.handle import ExecutorHandle

#: A backlog is cut into about this many pieces for each executor, so that its groups stay large. A batch is a backlog
#: if it has over `_FEW` jobs more than the worker has slots.
_PIECES, _FEW = 2, 32


class Slots:
    """The executors' capacity. This class only makes decisions."""

    def __init__(self, slots: int, executors: int, most: int | None = None) -> None:
        """`most` is `--max-processes`."""
        self._slots = slots
        self._wanted = executors
        self._most = most
        #: How many executors must be retired even though they are busy.
        self._surplus = 0
        self._numbers = itertools.count(1)
        self.executors: list[ExecutorHandle] = []
        #: The numbers of redeliveries at which a job is blamed.
        self.returns = OF_DEATHS
        #: See `Capabilities`.
        self.has_atomic_settle = True
        #: Why an executor last failed to start. It is "" once as many are ready as are wanted.
        self.start_error = ""
        self._suspects: deque[Delivery] = deque()
        #: Until this time, an executor is kept free for marked suspects that were postponed.
        self._kept_until = 0.0

    @property
    def total(self) -> int:
        """How many jobs the worker can run at a time if all its executors start."""
        return self._slots * self._wanted

    @property
    def failing(self) -> int:
        """How many executors are missing since one has failed to start."""
        return max(0, self._wanted - len(self._working)) if self.start_error else 0

    @property
    def existing(self) -> int:
        """`total` without the slots of the `failing` executors."""
        return self._slots * (self._wanted - self.failing)

    @property
    def _working(self) -> list[ExecutorHandle]:
        return [each for each in self.executors if each.lifecycle.is_ready and not each.lifecycle.is_retired]

    @property
    def _ordinary(self) -> list[ExecutorHandle]:
        return [each for each in self._working if not each.lifecycle.is_quarantine]

    def forget_start_error(self) -> None:
        """Forget it if no executor is missing, so that a later replacement does not count as failing."""
        if not self.failing:
            self.start_error = ""

    def resize(self, change: int) -> bool:
        """Add or remove one executor, and return whether that is possible."""
        if not 1 <= self._wanted + change <= (self._most or math.inf):
            return False
        self._wanted += change
        self._surplus = max(0, self._surplus - change)
        self.forget_start_error()
        return True

    @property
    def held(self) -> int:
        """How many jobs the worker holds."""
        return len(self.running)

    @property
    def running(self) -> list[Delivery]:
        """All held deliveries: those in executors, and those that wait to run alone."""
        return [delivery for executor in self.executors for delivery in executor.running.values()] + list(
            self._suspects
        )

    @property
    def is_idle(self) -> bool:
        """Whether no job is held."""
        for executor in self.executors:
            if executor.running:
                return False
        return not self._suspects

    @property
    def is_steady(self) -> bool:
        """Whether no executor must be started or stopped, and no suspect is held or expected."""
        for executor in self.executors:
            lifecycle = executor.lifecycle
            if lifecycle.is_retired or lifecycle.is_quarantine or lifecycle.worn_by or lifecycle.is_draining:
                return False
        is_complete = len(self.executors) == self._wanted
        return is_complete and not self._suspects and time.monotonic() >= self._kept_until

    @property
    def is_full(self) -> bool:
        """Whether no executor may be started before another has exited."""
        return self._most is not None and len(self.executors) >= self._most

    @property
    def has_executor(self) -> bool:
        """Whether any executor has imported the app and is not retired."""
        return any(executor.lifecycle.is_ready and not executor.lifecycle.is_retired for executor in self.executors)

    @property
    def free(self) -> int:
        """How many more deliveries fit. Waiting suspects reduce this only beyond one executor's number of slots."""
        room = 0
        for executor in self.executors:
            if _is_open(executor):
                room += executor.room
        return max(0, room - max(0, len(self._suspects) - self._slots)) if self._suspects else room

    def assign(self, deliveries: Sequence[Delivery]) -> list[Ended]:
        """Start deliveries in the least busy executors. A suspect waits for an executor of its own.

        Return the outcomes of the deliveries that must not run now.
        """
        ended: list[Ended] = []
        marked: list[Delivery] = []
        parts: list[Sequence[Delivery]] = []
        follows_death = False
        for part in parts_of(deliveries):
            if type(part) is Group:
                parts.append(part)
                continue
            ordinary: list[Delivery] = []
            parts.append(ordinary)
            for delivery in part:
                if delivery.returns == 0 and not (delivery.message.crashes or delivery.message.is_suspect):
                    ordinary.append(delivery)
                else:
                    ordinary += self._route_returned(delivery, ended, marked)
                    follows_death |= delivery.returns != 0 and self.returns == OF_DEATHS
        starting = join(*parts)
        if follows_death:
            starting = self._without_prefetching(starting, ended)
        if starting:
            self._spread(starting)
        # Without an atomic settle, a suspect could kill this worker before the other jobs are requeued, and they
        # would be blamed too. So it is requeued with them, and arrives alone.
        is_crowd = not self.has_atomic_settle and len(marked) + len(ended) > 1
        for delivery in marked:  # last, because a suspect takes a whole executor
            if is_crowd or not self._start_alone(delivery):
                ended.append((delivery, postpone(delivery)))
                self._keep_free(delivery)
        if not self.is_steady:
            self.start_suspects()
        return ended

    def _route_returned(self, received: Delivery, ended: list[Ended], marked: list[Delivery]) -> list[Delivery]:
        """Return a job that came back, if it can start beside others. Otherwise add it to the suspects or a list."""
        if received.returns != 0 and (outcome := judge_return(received, self.returns)) is not None:
            ended.append((received, outcome))
            return []
        delivery = received if received.returns == 0 else prepare_rerun(received)
        if delivery.message.is_suspect:
            marked.append(delivery)
        elif delivery.message.crashes and self._slots > 1:
            self._suspects.append(delivery)
        else:
            return [delivery]
        return []

    def _without_prefetching(self, deliveries: Sequence[Delivery], ended: list[Ended]) -> Sequence[Delivery]:
        """Return the deliveries for the free slots, and requeue the others.

        One of them may have killed its last worker. If it kills this one too, all that are held become suspects.
        """
        for executor in self.executors:
            executor.window.fall_back()
        room = sum(executor.room for executor in self.executors if _is_open(executor))
        ended += [(delivery, Released()) for delivery in deliveries[room:]]
        return deliveries[:room]

    def _spread(self, deliveries: Sequence[Delivery]) -> None:
        """Start each delivery, or each piece of a backlog, in the executor that has room and the fewest jobs."""
        executors = list(filter(_is_open, self.executors))
        if len(executors) == 1:
            executors[0].start(self._numbers, deliveries)
            return
        most = len(deliveries) // (_PIECES * len(executors)) if len(deliveries) > self.total + _FEW else 1
        shares: list[list[Sequence[Delivery]]] = [[] for _ in executors]
        rooms = [executor.room for executor in executors]
        place = 0
        if most > 1 and any(executor.window.size == executor.slots for executor in executors):
            # A recall has requeued the first jobs, which may all be long. So they must not share a piece again.
            for index in [index for index, room in enumerate(rooms) if room]:
                shares[index].append(deliveries[place : place + 1])
                place, rooms[index] = place + 1, rooms[index] - 1
        crowding = sorted(
            (rooms[index] == 0, len(executor.running), index) for index, executor in enumerate(executors)
        )
        while place < len(deliveries):
            _, held, index = crowding[0]
            count = max(1, min(most, rooms[index]))
            shares[index].append(deliveries[place : place + count])
            place, rooms[index] = place + count, rooms[index] - count
            heapq.heapreplace(crowding, (rooms[index] <= 0, held + count, index))
        for executor, share in zip(executors, shares, strict=True):
            if share:
                executor.start(self._numbers, join(*share))

    def _keep_free(self, suspect: Delivery) -> None:
        """Keep an executor free until a requeued suspect is back, which its rate may delay.

        With `--max-processes`, it might be the only one, and the worker would then receive nothing.
        """
        if self._most is None:
            self._kept_until = max(self._kept_until, time.monotonic() + KEPT_FREE + rate_interval(suspect))

    def _start_alone(self, delivery: Delivery) -> bool:
        """Start a marked suspect in an empty executor, if there is one and no other marked suspect is held.

        With `--max-processes`, none is kept free, so the suspect waits here for one.
        """
        if any(held.message.is_suspect for held in self.running):
            return False
        empty = [executor for executor in self._working if not executor.running]
        if not empty:
            if self._most is not None:
                self._suspects.append(delivery)
            return self._most is not None
        executor = max(empty, key=lambda executor: executor.lifecycle.is_quarantine)
        executor.lifecycle.set_quarantine(is_on=True)
        executor.start(self._numbers, [delivery])
        return True

    def finish(self, executor: ExecutorHandle, *numbers: int) -> Sequence[Delivery]:
        """Free the slots of finished runs, and return their deliveries."""
        deliveries = executor.finish(*numbers)
        if self._suspects or executor.lifecycle.is_quarantine:
            self.start_suspects()
        return deliveries

    def bury(self, executor: ExecutorHandle, death: ExecutorExit) -> list[Ended]:
        """Remove a dead executor, and return the outcomes of its jobs as far as they are known.

        A job that ran alone has killed it. If several ran, all are suspects, and each then runs alone. A run that
        was asked to end is never blamed. Any other job with a start mark is buried. A suspect with a rate is
        requeued, because only the broker can grant another start. So is one with steps, whose next run must not
        begin before they are stored.
        """
        self.executors.remove(executor)
        held = executor.take_all()
        if executor.verdicts is not None:  # it was killed because of some jobs; the others are innocent
            cause = "The executor was killed because another job ignored its time limit or its cancellation."
            return [
                (
                    delivery,
                    executor.verdicts.get(number) or judge_interruption(delivery, cause, executor.run_of(number)),
                )
                for number, delivery in held.items()
            ]
        ended: list[Ended] = []
        for number, delivery in held.items():
            if number in executor.cancels.deadlines:
                ended.append((delivery, judge_cancel(executor, number, delivery)))
            elif len(held) == 1 or has_start_mark(delivery.message):
                ended.append((delivery, judge_death(delivery, death, executor.run_of(number))))
            elif rate_interval(delivery) or not read_steps(delivery.message.headers).is_empty():
                ended.append((delivery, mark_suspect(delivery)))
                self._keep_free(delivery)
            else:
                self._suspects.append(delivery)
        return ended

    def take_suspects(self, receipts: Collection[object]) -> list[Delivery]:
        """Remove and return the waiting suspects that have these receipts."""
        taken = [delivery for delivery in self._suspects if delivery.receipt in receipts]
        for delivery in taken:
            self._suspects.remove(delivery)
        return taken

    def release_suspects(self) -> list[Delivery]:
        """Remove and return all waiting suspects."""
        released = list(self._suspects)
        self._suspects.clear()
        return released

    def clear(self) -> list[Delivery]:
        """Remove and return all held deliveries."""
        held = self.running
        self._suspects.clear()
        for executor in self.executors:
            executor.take_all()
        return held

    @property
    def lacks_executors(self) -> bool:
        """Whether another executor must be started.

        This is true while there are too few, while a worn executor has no replacement yet, and while a suspect waits
        and all executors are busy, which may last for hours.
        """
        present = [
            executor
            for executor in self.executors
            if not executor.lifecycle.is_retired and not executor.lifecycle.is_quarantine
        ]
        if len(present) < self._wanted or self.lacks_quarantine:
            return True
        return len(present) == self._wanted and any(executor.lifecycle.worn_by for executor in present)

    @property
    def lacks_quarantine(self) -> bool:
        """Whether an executor must be started for a suspect."""
        kept = [
            executor
            for executor in self.executors
            if executor.lifecycle.is_quarantine and not executor.lifecycle.is_retired
        ]
        empty = sum(not executor.running for executor in kept)
        wanted = max(len(self._suspects), int(time.monotonic() < self._kept_until))
        return wanted > empty and len(kept) < self._wanted

    def start_suspects(self) -> None:
        """Start each suspect alone: in a quarantine executor, or in an empty one, which then becomes one."""
        for executor in [
            executor for executor in self.executors if executor.lifecycle.is_quarantine and not executor.running
        ]:
            if executor.lifecycle.is_retired or (not self._suspects and time.monotonic() >= self._kept_until):
                executor.lifecycle.set_quarantine(is_on=False)
            elif not self._suspects:
                continue
            elif executor.lifecycle.is_ready:
                executor.start(self._numbers, [self._suspects.popleft()])
        while self._suspects and self.lacks_quarantine:
            if (empty := next((executor for executor in self._ordinary if not executor.running), None)) is None:
                return
            empty.lifecycle.set_quarantine(is_on=True)
            empty.start(self._numbers, [self._suspects.popleft()])

    def drain_for_suspects(self) -> None:
        """In a full worker, let the least busy executor become empty while suspects wait and have none."""
        has_one = any(executor.lifecycle.is_quarantine for executor in self.executors)
        candidates = self._ordinary if self._suspects and self.is_full and not has_one else []
        chosen = min(candidates, key=lambda each: (not each.lifecycle.is_draining, len(each.running)), default=None)
        for executor in self.executors:
            executor.lifecycle.set_draining(is_on=executor is chosen)

    def retire(self) -> list[ExecutorHandle]:
        """Retire and return the surplus executors: worn ones first, then idle ones.

        Busy executors stay until they are idle. But if the worker was resized down, the least busy ones are retired.
        In a full worker, one worn executor at a time must go before its replacement can start.
        """
        ready = self._ordinary
        surplus = len(ready) - self._wanted
        worn = [executor for executor in ready if executor.lifecycle.worn_by]
        if worn and self.is_full and len(self._working) == len(self.executors):
            surplus = max(1, surplus)
        idle = [executor for executor in ready if not executor.lifecycle.worn_by and not executor.running]
        chosen = worn + idle
        if self._surplus:
            busy = [executor for executor in ready if not executor.lifecycle.worn_by and executor.running]
            chosen += sorted(busy, key=lambda executor: len(executor.running))[: self._surplus]
        chosen = chosen[: max(0, surplus)]
        for executor in chosen:
            executor.lifecycle.retire()
        self._surplus = max(0, self._surplus - len(chosen))
        return chosen


def _is_open(executor: ExecutorHandle) -> bool:
    lifecycle = executor.lifecycle
    return lifecycle.is_ready and not (lifecycle.is_quarantine or lifecycle.is_retired or lifecycle.is_draining)
