"""Schedules in memory, under the store's lock."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

from dibs.brokers import schedules
from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.gate import merge
from dibs.brokers.memory.store import Store
from dibs.ledger.job_info import JobInfo
from dibs.model.merging import HeaderWarnings, find_dropped
from dibs.model.message import Message, now_ms
from dibs.schedules.changes import Change, apply
from dibs.schedules.members import Member
from dibs.schedules.records import Record


class MemorySchedules:
    """See `ScheduleStore`."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def read(self, name: str | None = None) -> list[Record]:
        """Return all schedules, or the one with this name."""
        with self._store.open() as store:
            return [record for record in store.schedules.values() if name in {None, record.name}]

    def change(self, changes: Sequence[Change]) -> None:
        """Apply changes in order."""
        with self._store.open() as store:
            for change in changes:
                apply(store.schedules, change)


class MemoryScheduler:
    """See `Scheduler`."""

    def __init__(self, store: Store, member: Member) -> None:
        self.is_caught_up = False
        self._header_warnings = HeaderWarnings()
        self._store = store
        with store.open():
            store.schedulers[self] = member

    def poll(self) -> float:
        """Enqueue all due ticks, and return the seconds until the next one: infinite if there is none."""
        with self._store.open() as store:
            now, members, records = now_ms(), list(store.schedulers.values()), store.schedules.values()
            schedules.follow_members(store.schedules, records, members, now)
            due = sorted((record for record in records if record.is_due(now)), key=lambda record: record.wake)
            schedules.tick(store.schedules, self, due, members, now)
            wake = min((record.wake for record in records if record.is_active), default=math.inf)
        self._store.wake()
        self.is_caught_up = True
        return (wake - now) / 1000

    def close(self) -> None:
        """Withdraw the worker's declarations."""
        with self._store.open() as store:
            store.schedulers.pop(self, None)

    def find_jobs(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """See `Jobs.find_jobs`."""
        return {each: entry.info(is_whole=False) for each in ids if (entry := self._store.find(each))}

    def enqueue(self, job: Message) -> str | None:
        """See `Jobs.enqueue`."""
        if not self._store.find(job.id):
            entry = Entry(job, next(self._store.numbers))
            if (job_id := merge(self._store, entry)) is not None:
                self._header_warnings.log(find_dropped(job, self._store.entries[job_id].message.headers))
                return None
            self._store.add(entry)
        return job.id
