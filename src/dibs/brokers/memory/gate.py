"""Unique and limited jobs in memory. `dibs.brokers.gate` states the rules."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from dibs.brokers.gate import Blocker, GateReport, Group, find_blockers, make_report
from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.store import Store
from dibs.model.keys import mark_undeclared, with_keys
from dibs.model.merging import bring_forward
from dibs.model.message import now_ms


class MemoryGate:
    """See `Gate`."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def report(self) -> GateReport:
        """Return what runs and what waits."""
        with self._store.open() as store:
            return make_report(_groups(list(store.gated.entries.values())), _declared(store), store.overrides)

    def blockers(self, job_id: str) -> list[Blocker]:
        """Return the full keys of a waiting job."""
        with self._store.open() as store:
            if (entry := store.gated.entries.get(job_id)) is None or entry.status == "running":
                return []
            running = _groups(each for each in list(store.gated.entries.values()) if each.holds_keys)
            return find_blockers(next(_groups([entry])), running, _declared(store) | store.overrides)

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
    now, alike = now_ms(), [entry for entry in store.gated.find(unique) if entry.message.id != call.keys.follows]
    if waiting := [entry for entry in alike if entry.status in {"ready", "delayed"} and not entry.is_expired(now)]:
        job = min(waiting, key=lambda entry: (max(entry.message.due or 0, now), entry.seq))
        job.keys = (job.keys or call.keys).with_queue(job.message.queue, call.message.queue)
        job.message = with_keys(bring_forward(job.message, call.message), job.keys)
        store.queues.add(call.message.queue)
        store.changed(job)
        return job.message.id
    running = (entry for entry in alike if entry.holds_keys and entry.cancel_asked is None)
    return next((entry.message.id for entry in running), None) if call.keys.skips else None


def startable(store: Store, queues: Collection[str]) -> Iterator[Entry]:
    """Yield the expired gated jobs of these queues, then the best that may start. Start each before the next."""
    while True:
        now, waitlist = now_ms(), store.gated.waitlist()
        waitlist.set_numbers(_declared(store) | store.overrides)
        heads = [ticket for queue in queues if (ticket := waitlist.peek(queue, now))]
        if not heads:
            return
        *_, job_id = min((not head.is_expired(now), -head.priority, head.place, head.token) for head in heads)
        yield store.entries[job_id]


def take(store: Store, queues: frozenset[str]) -> Iterator[Entry]:
    """Like `startable`, but a job that only waits here for a merged call changes to that call's queue."""
    for entry in startable(store, queues):
        if entry.keys is not None and entry.message.queue not in queues:
            entry.message = replace(entry.message, queue=min(queues.intersection(entry.keys.queues)))
        entry.message = mark_undeclared(entry.message, _declared(store))
        yield entry


def expiries(store: Store, queues: Collection[str]) -> list[int]:
    """Return the next time at which a gated job expires or becomes due, for each of these queues that has one."""
    return [time for time in map(store.gated.waitlist().next_time, tuple(queues)) if time is not None]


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
