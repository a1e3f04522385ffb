"""An index of the unique and limited jobs that are not over."""

from __future__ import annotations

from dibs.brokers.memory.entry import Entry
from dibs.brokers.waitlist import Ticket, Waitlist
from dibs.model.keys import Keys


class GateIndex:
    """A signal handler may enqueue at any moment. So `add` only notes a change, and `waitlist` applies it."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self._by_unique: dict[str, dict[str, Entry]] = {}
        self._changed: dict[str, None] = {}
        self._held: dict[str, Keys] = {}
        self._waitlist = Waitlist()

    def add(self, entry: Entry) -> None:
        """Add a job, or note that it has changed."""
        job_id = entry.message.id
        self.entries[job_id] = entry
        self._changed[job_id] = None
        if entry.keys and entry.keys.unique:
            self._by_unique.setdefault(entry.keys.unique, {})[job_id] = entry

    def discard(self, job_id: str) -> None:
        """Remove a job, if it is here."""
        if (entry := self.entries.pop(job_id, None)) is None:
            return
        self._changed[job_id] = None
        if entry.keys and (alike := self._by_unique.get(entry.keys.unique)):
            alike.pop(job_id, None)
            if not alike:
                del self._by_unique[entry.keys.unique]

    def find(self, unique: str) -> list[Entry]:
        """Return the jobs with this unique key."""
        return list(self._by_unique.get(unique, {}).values())

    def waitlist(self) -> Waitlist:
        """Return the current waitlist. Its tokens are job ids."""
        while self._changed:
            self._update(self._changed.popitem()[0])
        return self._waitlist

    def _update(self, job_id: str) -> None:
        self._waitlist.remove(job_id)
        if held := self._held.pop(job_id, None):
            self._waitlist.free(held)
        if (entry := self.entries.get(job_id)) is None or (keys := entry.keys) is None:
            return
        if entry.holds_keys:
            self._held[job_id] = keys
            self._waitlist.hold(keys)
        elif entry.status != "running":
            message = entry.message
            ticket = Ticket(
                token=job_id,
                queue=message.queue,
                keys=keys,
                priority=message.priority,
                place=entry.seq,
                due=message.due if entry.status == "delayed" else None,
                expires=message.expires,
            )
            self._waitlist.add(ticket)
