"""Unique and limited jobs in memory. `dibs.brokers.gate` states the rules."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from dibs.brokers.gate import Blocker, GateReport, Group, find_blockers, make_report
from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.store import Store
from dibs.model.keys import Keys, bring_forward
from dibs.model.message import now_ms


class MemoryGate:
    """See `Gate`."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def report(self) -> GateReport:
        """Return what runs and what waits."""
        with self._store.open() as store:
            return make_report(_groups(list(store.gated.values())), _declared(store), store.overrides)

    def blockers(self, job_id: str) -> list[Blocker]:
        """Return the full keys of a waiting job."""
        with self._store.open() as store:
            job = next(_groups(entry for entry, _ in _waiting(store) if entry.message.id == job_id), None)
            running = _groups(entry for entry, _ in _holders(store))
            return [] if job is None else find_blockers(job, running, _declared(store) | store.overrides)

    def overrides(self) -> dict[str, int]:
        """Return the numbers that were set by hand."""
        with self._store.open() as store:
            return dict(store.overrides)

    def override(self, name: str, running: int | None) -> None:
        """Set a limit's number; None resets it."""
        with self._store.open() as store:
            if running is None:
                store.overrides.pop(name, None)
            else:
                store.overrides[name] = running
        self._store.wake()


def merge(store: Store, call: Entry) -> str | None:
    """Merge a new call into a job of its key, and return that job's id. None if the call needs its own job."""
    if call.keys is None or not (unique := call.keys.unique):
        return None
    now, paused = now_ms(), store.paused - {call.message.queue}
    waiting = (entry for entry, keys in _waiting(store) if keys.unique == unique and not _is_expired(entry, now))
    if alike := [entry for entry in waiting if entry.message.queue not in paused]:
        job = min(alike, key=lambda entry: (max(entry.message.due or 0, now), entry.seq))
        job.message = bring_forward(job.message, call.message)
        store.changed(job)
        return job.message.id
    running = (entry for entry, keys in _holders(store) if keys.unique == unique and entry.cancel_asked is None)
    return next((entry.message.id for entry in running), None) if call.keys.skips else None


def startable(store: Store, queues: Collection[str]) -> Iterator[Entry]:
    """Yield the expired gated jobs of these queues, then those that may start together, best first."""
    now, numbers = now_ms(), _declared(store) | store.overrides
    used = Counter(key for _, keys in _holders(store) for key in keys.capacities(numbers))
    waiting = [(entry, keys) for entry, keys in _waiting(store) if entry.message.queue in queues]
    yield from (entry for entry, _ in waiting if _is_expired(entry, now))
    for entry, keys in sorted(waiting, key=lambda each: (-each[0].message.priority, each[0].seq)):
        capacities = keys.capacities(numbers)
        has_room = all(used[key] < most for key, most in capacities.items())
        if has_room and entry.status == "ready" and not _is_expired(entry, now):
            used.update(capacities.keys())
            yield entry


def expiries(store: Store, queues: Collection[str]) -> list[int]:
    """Return the times from which the waiting gated jobs of these queues count as expired."""
    messages = [entry.message for entry, _ in _waiting(store) if entry.message.queue in queues]
    return [message.expires + 1 for message in messages if message.expires is not None]


def _is_expired(entry: Entry, now: int) -> bool:
    return entry.message.expires is not None and entry.message.expires < now


def _gated(store: Store, *statuses: str) -> list[tuple[Entry, Keys]]:
    return [(each, each.keys) for each in list(store.gated.values()) if each.keys and each.status in statuses]


def _waiting(store: Store) -> list[tuple[Entry, Keys]]:
    return _gated(store, "ready", "delayed")


def _holders(store: Store) -> list[tuple[Entry, Keys]]:
    return [(entry, keys) for entry, keys in _gated(store, "running") if not _is_expired(entry, entry.started or 0)]


def _declared(store: Store) -> dict[str, int]:
    return {name: running for limits in store.declared.values() for name, running in limits.items()}


def _groups(entries: Iterable[Entry]) -> Iterator[Group]:
    for entry in entries:
        match entry.status:
            case "delayed" | "ready" | "running" as status if entry.keys is not None:
                message = entry.message
                since = max(message.enqueued or 0, message.due or 0)
                yield Group(entry.keys, message.task or "", message.queue, status, message.id, since=since)
            case _:
                continue
