"""The contract for applying a task's changed declaration to its waiting jobs.

    broker ── take ──► supervisor ──► executor: `dibs.execution.reconciling`
           ◄─ store ──            ◄──

- A declaration is a digest of what a task derives for its jobs: keys, limit, cost, order, debouncing and tags.
- The *active* declaration for a job is that of the most recently started live worker that has its task and
  consumes its queue. Without such a worker, the job is left alone. See `Precedence`.
- Only a worker with that declaration revises the job, so workers do not undo each other's changes.
- A pass covers the ready, blocked, delayed and paused jobs of a task. It runs once per change and queue, and later
  catches up with the jobs of outdated producers. Any other job is corrected when it is delivered.
- A pass also covers the pending jobs, which get only tags from it.
- If a job gets a key that one of its ancestors keeps, that ancestor frees it. See `dibs.model.covering`.
- While a task with a new order is not reconciled, its limit starts no job. This hold ends with the workers.
- A new debounced key holds the debounced jobs likewise, so that they meet the older jobs.
- Nothing is merged while the workers of a queue differ in a unique key. Another pass begins when they agree. See
  `MergeGuard`.

`tests/conformance/deployments/` holds the contract.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

import msgspec
from msgspec.structs import replace

from dibs.model.keys import Keys, read_keys, replace_keys
from dibs.model.merging import count_as_call, is_debounced_late
from dibs.model.message import Message, now_ms
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import DerivedOptions, TaskEntry, pack_catalog, unpack_catalog

#: A batch ends with the job that reaches either bound.
BATCH_JOBS, BATCH_BYTES = 200, 1024 * 1024
#: The end of a declaration from `mark_disputed`.
DISPUTED = "?"


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """How the tasks of one worker compare with those of all live workers."""

    #: Its tasks whose declaration is the active version in any queue.
    current: frozenset[str] = frozenset()
    #: By task and queue, the options of a newer worker that supersede its own.
    overruled: dict[tuple[str, str], DerivedOptions] = msgspec.field(default={}, name="overruled_by_queue")
    #: Its current tasks with a conflict: another worker of their queues gives them another unique key, or none.
    disputed: frozenset[str] = frozenset()
    #: The tasks that it lacks and another worker has, each with those of its queues that such a worker consumes.
    elsewhere: dict[str, frozenset[str]] = {}
    #: Tasks that may have gated jobs in its queues, where no worker has them. Only for a worker with `find_task`.
    missing: frozenset[str] = frozenset()


class Reconciler(Protocol):
    """One worker's share in reconciling, from `Consumer.reconcile`. Only the consumer's caller uses it.

    No method waits for a distant server. `Consumer.fileno` becomes readable when a background thread has news.
    """

    @property
    def standing(self) -> Standing:
        """From `Precedence.standing`, known before the first delivery. The same object until it changes."""
        ...

    @property
    def is_caught_up(self) -> bool:
        """Whether no pass for `Standing.current` is due or under way. False until that is known."""
        ...

    def update(self, member: Registration) -> None:
        """Replace the worker's catalog, because `find_task` has loaded a task. It raises no `BrokerError`."""
        ...

    def take(self) -> Sequence[Message]:
        """Do a bounded amount of work, and return a batch of waiting jobs of `Standing.current`, or nothing.

        The worker calls this before each `receive`, so it must cost nothing while nothing is due. `Consumer.timeout`
        covers the next call. There is no further batch until `store`. Can raise `BrokerError`.
        """
        ...

    def store(self, revised: Sequence[Message]) -> None:
        """End the batch, and store those of its jobs that have other `headers` or an earlier `due`.

        A job that has started or changed since `take` is skipped. The others keep their id, attempt, age and
        priority, and use no start of a rate. An order follows the time of enqueue. Duplicates of a new unique key
        merge. After a `BrokerError`, `take` returns the jobs again.
        """
        ...

    def close(self) -> None:
        """Leave an unfinished pass to other workers. Safe to call twice."""
        ...


class MergeGuard:
    """Keeps a pass from merging jobs that may come from newer code, because no later pass could undo that.

    A job is *doubtful* while its task is disputed, or if it was enqueued after both the worker's start and the last
    dispute that the worker won. It gets a new unique key at its delivery, which merges nothing. A newly debounced
    job gets it at once, or newer calls would overtake it. See `is_debounced_late`.
    """

    def __init__(self, started: int) -> None:
        self._started = started
        self._disputed: frozenset[str] = frozenset()
        self._won: dict[str, int] = {}

    def follow(self, standing: Standing) -> None:
        """Note the disputes that have begun or ended."""
        self._won |= dict.fromkeys((self._disputed - standing.disputed) & standing.current, now_ms())
        self._disputed = standing.disputed

    def choose(self, batch: Iterable[Message], revised: Iterable[Message], standing: Standing) -> list[Message]:
        """Return the changes to store for a batch, of which an executor has `revised` some jobs."""
        self.follow(standing)
        changed, chosen = {job.id: job for job in revised}, []
        for stored in batch:
            task, job = stored.task or "", changed.get(stored.id, stored)
            is_doubtful = task in self._disputed or (stored.enqueued or 0) > self._won.get(task, self._started)
            job = _without_merge(stored, job) if is_doubtful else count_as_call(stored, job)
            if (job.headers, job.due) != (stored.headers, stored.due):
                chosen.append(job)
        return chosen


def _without_merge(stored: Message, job: Message) -> Message:
    before, after = read_keys(stored.headers) or Keys(), read_keys(job.headers) or Keys()
    if after.unique in ("", before.unique):
        return job
    if is_debounced_late(late := replace(after, is_late=True)):
        return replace_keys(job, late)
    keys = replace(after.with_unique_of(before), is_member=before.is_member, first_call=before.first_call)
    is_same = keys == before and job.tags == stored.tags
    return stored if is_same else replace_keys(replace(job, due=stored.due), keys)


def mark_disputed(task: TaskEntry) -> TaskEntry:
    """Give a disputed unique task another declaration, so that the end of the dispute begins a pass."""
    return replace(task, declaration=f"{task.declaration}{DISPUTED}") if task.selection.unique else task


def with_tasks(member: Registration, tasks: dict[str, TaskEntry]) -> Registration:
    """Return the worker with those of these tasks that its catalog lacks."""
    catalog = unpack_catalog(member.catalog)
    return replace(member, catalog=pack_catalog(replace(catalog, tasks=tasks | catalog.tasks)))


class Precedence:
    """Which declaration is active for each task and queue, among these live workers."""

    def __init__(self, registrations: Iterable[Registration]) -> None:
        newest_first = sorted(registrations, key=lambda member: (member.started, member.catalog), reverse=True)
        #: The different catalogs and queues of the workers. Equal values mean an equal precedence.
        self.kinds = list(
            dict.fromkeys((each.catalog, frozenset(each.queues)) for each in newest_first if each.catalog)
        )
        #: By task: its descriptions from the newest to the oldest, each with the queues of its workers.
        self._tasks: dict[str, list[tuple[TaskEntry, frozenset[str]]]] = {}
        for packed, queues in self.kinds:
            for name, task in unpack_catalog(packed).tasks.items():
                self._tasks.setdefault(name, []).append((task, queues))
        self._differing = {
            name for name, known in self._tasks.items() if len({each.declaration for each, _ in known}) > 1
        }

    def find(self, name: str, queue: str) -> TaskEntry | None:
        """Return a task as the most recently started worker describes it that has it and consumes this queue."""
        return next((task for task, queues in self._tasks.get(name, ()) if queue in queues), None)

    def counts(self, name: str, task: TaskEntry, queue: str) -> bool:
        """Tell whether the declaration of this description is active in a queue."""
        found = self.find(name, queue)
        return found is not None and found.declaration == task.declaration

    def queues(self, name: str, task: TaskEntry) -> Iterator[str]:
        """Yield the queues in which the declaration of this description is active. They may repeat."""
        for other, queues in self._tasks[name]:
            if other.declaration == task.declaration:
                yield from (queue for queue in queues if self.counts(name, task, queue))

    def is_newest(self, name: str, task: TaskEntry) -> bool:
        """Tell whether the most recently started worker with the task has this declaration, whatever it consumes."""
        return self._tasks[name][0][0].declaration == task.declaration

    def differing_queues(self, name: str) -> set[str]:
        """Return the queues of all workers that have the task, or none if they all have one declaration."""
        return {queue for _, queues in self._tasks[name] for queue in queues} if name in self._differing else set()

    def standing(self, own: Registration, waiting: Iterable[tuple[str, str]] = ()) -> Standing:
        """Compare one of the workers with all.

        Args:
            own: the worker.
            waiting: each task that may have gated jobs, with their queue, or "" if that is unknown.
        """
        catalog = unpack_catalog(own.catalog)
        current, disputed, overruled = set(catalog.tasks), set(), {}
        for name in self._differing.intersection(catalog.tasks):
            task, known = catalog.tasks[name], self._tasks[name]
            for queue in own.queues:
                other = self.find(name, queue) or task
                if other.declaration != task.declaration:
                    overruled[name, queue] = other.selection
            counted = set(self.queues(name, task))
            rivals = (other for other, queues in known if not counted.isdisjoint(queues))
            if not (counted or self.is_newest(name, task)):
                current.remove(name)
            elif any(other.selection.unique != task.selection.unique for other in rivals):
                disputed.add(name)
        return Standing(
            current=frozenset(current),
            overruled=overruled,
            disputed=frozenset(disputed),
            elsewhere=self._find_elsewhere(own),
            missing=frozenset(() if catalog.is_complete else self._find_missing(own, waiting)),
        )

    def _find_elsewhere(self, own: Registration) -> dict[str, frozenset[str]]:
        return {
            name: frozenset(queue for _, queues in self._tasks[name] for queue in queues.intersection(own.queues))
            for name in self._tasks.keys() - unpack_catalog(own.catalog).tasks.keys()
        }

    def _find_missing(self, own: Registration, waiting: Iterable[tuple[str, str]]) -> Iterator[str]:
        for name, queue in waiting:
            if (queue in own.queues and self.find(name, queue) is None) if queue else name not in self._tasks:
                yield name


def find_standing(own: Registration, registrations: Iterable[Registration]) -> Standing:
    """Compare a worker with the other live workers."""
    return Precedence([own, *registrations]).standing(own)
