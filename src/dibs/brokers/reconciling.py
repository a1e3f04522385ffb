"""The contract for applying a task's changed declaration to its waiting jobs.

    broker ── take ──► supervisor ──► executor: `dibs.execution.revising`
           ◄─ store ──            ◄──

- A declaration is a digest of what a task derives for its jobs: keys, limit, order, debouncing and tags.
- The declaration that counts is that of the most recently started live worker that has the task. Only a worker with
  that declaration reconciles, so old and new workers do not undo each other's changes.
- A pass covers the ready, blocked, delayed and set-aside jobs of a task. It runs once per change, and later catches
  up with the jobs of outdated producers. Any other job is corrected when it is delivered.
- While a task with a new order is not reconciled, its limit starts no job. This hold ends with the workers.
- A new debounced key holds the debounced jobs likewise, so that they meet the older jobs.
- Nothing is merged while workers differ in a unique key. Another pass begins when they agree. See `MergeGuard`.

`tests/conformance/test_reconciling.py` holds the contract.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

import msgspec
from msgspec.structs import replace

from dibs.model.keys import Keys, read_keys, replace_keys
from dibs.model.merging import count_as_call, is_debounced_late
from dibs.model.message import Message, now_ms
from dibs.schedules.catalog import DerivedOptions, TaskEntry, pack_catalog, unpack_catalog
from dibs.schedules.members import Member

#: A batch ends with the job that reaches either bound.
BATCH_JOBS, BATCH_BYTES = 200, 1024 * 1024
#: The end of a declaration from `mark_disputed`.
DISPUTED = "?"


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """How the tasks of one worker compare with those of all live workers."""

    #: Its tasks whose declaration counts.
    current: frozenset[str] = frozenset()
    #: Its other tasks, each with the options that count instead.
    overruled: dict[str, DerivedOptions] = {}
    #: Its tasks to which another worker gives another unique key, or none.
    disputed: frozenset[str] = frozenset()
    #: The tasks that it lacks and another worker has, each with those of its queues that such a worker consumes.
    elsewhere: dict[str, frozenset[str]] = {}
    #: Tasks that no worker has, and that may have gated jobs in its queues. Only for a worker with `find_task`.
    missing: frozenset[str] = frozenset()
    #: The queues that the workers of its app consume. In other queues, a task of the same name may be another app's.
    queues: frozenset[str] = frozenset()


class Reconciler(Protocol):
    """One worker's share in reconciling, from `Consumer.reconcile`. Only the consumer's owner uses it.

    No method waits for a distant server. `Consumer.fileno` becomes readable when a background thread has news.
    """

    @property
    def standing(self) -> Standing:
        """The latest result of `find_standing`, known before the first delivery. The same object until it changes."""
        ...

    @property
    def is_caught_up(self) -> bool:
        """Whether no pass for `Standing.current` is due or under way. False until that is known."""
        ...

    def update(self, member: Member) -> None:
        """Replace the worker's catalog, because `find_task` has loaded a task. It raises no `BrokerError`."""
        ...

    def take(self) -> Sequence[Message]:
        """Do a bounded amount of work, and return a batch of waiting jobs of `Standing.current`, or nothing.

        The owner calls this before each `receive`, so it must cost nothing while nothing is due. `Consumer.timeout`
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


def mark_disputed(tasks: dict[str, TaskEntry], disputed: Iterable[str]) -> dict[str, TaskEntry]:
    """Give each disputed unique task another declaration, so that the end of the dispute begins a pass."""
    unique = (name for name in disputed if name in tasks and tasks[name].selection.unique)
    return tasks | {name: replace(tasks[name], declaration=f"{tasks[name].declaration}{DISPUTED}") for name in unique}


def with_tasks(member: Member, tasks: dict[str, TaskEntry]) -> Member:
    """Return the worker with those of these tasks that its catalog lacks."""
    catalog = unpack_catalog(member.catalog)
    return replace(member, catalog=pack_catalog(replace(catalog, tasks=tasks | catalog.tasks)))


def current_tasks(members: Iterable[Member]) -> dict[str, TaskEntry]:
    """Return each task of these live workers, as the most recently started one that has it describes it."""
    newest_first = sorted(members, key=lambda member: (member.started, member.catalog), reverse=True)
    tasks: dict[str, TaskEntry] = {}
    for packed in dict.fromkeys(member.catalog for member in newest_first if member.catalog):
        tasks = unpack_catalog(packed).tasks | tasks
    return tasks


def _find_elsewhere(own: Member, members: Iterable[Member]) -> dict[str, frozenset[str]]:
    found: dict[str, frozenset[str]] = {}
    for packed, queues in {(each.catalog, each.queues) for each in members if each.catalog}:
        shared = frozenset(queues).intersection(own.queues)
        for name in unpack_catalog(packed).tasks.keys() - unpack_catalog(own.catalog).tasks.keys():
            found[name] = shared.union(found.get(name, ()))
    return found


def find_standing(own: Member, members: Iterable[Member], waiting: Iterable[str] = ()) -> Standing:
    """Compare a worker with the live workers. `waiting` has the tasks that may have gated jobs in its queues."""
    everyone = [own, *members]
    catalog, tasks = unpack_catalog(own.catalog), current_tasks(everyone)
    of_app = [each for each in everyone if each.catalog and unpack_catalog(each.catalog).queues == catalog.queues]
    current = frozenset(name for name, task in catalog.tasks.items() if task.declaration == tasks[name].declaration)
    return Standing(
        current=current,
        overruled={name: tasks[name].selection for name in catalog.tasks.keys() - current},
        disputed=frozenset(
            name
            for packed in {each.catalog for each in everyone if each.catalog}
            for name, task in unpack_catalog(packed).tasks.items()
            if name in current and task.selection.unique != tasks[name].selection.unique
        ),
        elsewhere=_find_elsewhere(own, everyone),
        missing=frozenset(() if catalog.is_complete else set(waiting) - tasks.keys()),
        queues=frozenset(queue for each in of_app for queue in each.queues),
    )
