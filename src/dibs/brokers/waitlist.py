"""Gated jobs that wait in memory, and the keys in use. It decides which job starts next, in logarithmic time.

A due job is a candidate of its queues. A candidate that meets a full key moves to that key's line. While a key has
room, the first job of each of its lines is a candidate again, so a long line costs other keys nothing.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

import msgspec

from dibs.model.keys import Keys

#: Removed tickets stay in the heaps until there are this many more of them than waiting ones.
_SLACK = 1000


class Ticket(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What decides when a waiting job starts. Times are ms since 1970."""

    #: The caller's name for the job.
    token: str
    queue: str
    keys: Keys
    priority: int
    #: Among equal priorities, the lowest place starts first.
    place: int
    due: int | None = None
    expires: int | None = None

    def is_expired(self, now: int) -> bool:
        """Tell whether a worker would bury the job instead of running it."""
        return self.expires is not None and self.expires < now


#: Each item is a rank or a time, the ticket's place, and its serial number.
_Heap = list[tuple[int, int, int]]


class Waitlist:
    """Not thread-safe. The caller reports with `hold` and `free` which keys are in use."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._used: Counter[str] = Counter()
        self._tickets: dict[int, Ticket] = {}
        self._serials: dict[str, int] = {}
        self._by_unique: dict[str, set[int]] = {}
        self._last_serial = self._removed = 0
        # By queue; the lines by key and queue.
        self._delayed: defaultdict[str, _Heap] = defaultdict(list)
        self._expiring: defaultdict[str, _Heap] = defaultdict(list)
        self._candidates: defaultdict[str, _Heap] = defaultdict(list)
        self._lines: dict[str, dict[str, _Heap]] = {}

    def __iter__(self) -> Iterator[Ticket]:
        """Yield the waiting tickets."""
        return iter(self._tickets.values())

    def add(self, ticket: Ticket) -> None:
        """Add a ticket, or replace the one with its token."""
        self.remove(ticket.token)
        serial = self._last_serial = self._serials[ticket.token] = self._last_serial + 1
        self._tickets[serial] = ticket
        if ticket.keys.unique and not ticket.keys.is_member:
            self._by_unique.setdefault(ticket.keys.unique, set()).add(serial)
        for queue in ticket.keys.waits_in(ticket.queue):
            if ticket.expires is not None:
                heapq.heappush(self._expiring[queue], (ticket.expires + 1, ticket.place, serial))
            if ticket.due is None:
                heapq.heappush(self._candidates[queue], (-ticket.priority, ticket.place, serial))
            else:
                heapq.heappush(self._delayed[queue], (ticket.due, ticket.place, serial))

    def remove(self, token: str) -> None:
        """Remove a ticket, if it waits."""
        if (serial := self._serials.pop(token, None)) is None:
            return
        ticket = self._tickets.pop(serial)
        if (unique := ticket.keys.unique) and not ticket.keys.is_member:
            self._by_unique[unique].remove(serial)
            if not self._by_unique[unique]:
                del self._by_unique[unique]
        self._advance(ticket.keys.unique, ticket.keys.limit_key)
        self._removed += 1
        if self._removed > len(self._tickets) + _SLACK:
            self._compact()

    def find_waiting(self, unique: str, now: int) -> Ticket | None:
        """Return the ticket into which a call with this unique key is merged."""
        tickets = (self._tickets[serial] for serial in self._by_unique.get(unique, ()))
        alive = (ticket for ticket in tickets if not ticket.is_expired(now))
        return min(alive, key=lambda ticket: (max(ticket.due or 0, now), ticket.place), default=None)

    def peek(self, queue: str, now: int) -> Ticket | None:
        """Return an expired ticket, or else the best one that may start. To start it, call `hold` and `remove`."""
        if (ticket := self._first(self._expiring[queue])) is not None and ticket.is_expired(now):
            return ticket
        delayed, candidates = self._delayed[queue], self._candidates[queue]
        while (ticket := self._first(delayed)) is not None and delayed[0][0] <= now:
            heapq.heappush(candidates, (-ticket.priority, *heapq.heappop(delayed)[1:]))
        while (ticket := self._first(candidates)) is not None:
            capacities = ticket.keys.capacities(self._numbers)
            if (full := next((key for key, most in capacities.items() if self._used[key] >= most), None)) is None:
                return ticket
            heapq.heappush(self._lines.setdefault(full, {}).setdefault(queue, []), heapq.heappop(candidates))
            self._advance(*(key for key in capacities if key != full))
        return None

    def next_time(self, queue: str) -> int | None:
        """Return when the next ticket of this queue becomes due or expires."""
        heaps = self._delayed[queue], self._expiring[queue]
        return min((heap[0][0] for heap in heaps if self._first(heap) is not None), default=None)

    def hold(self, keys: Keys) -> None:
        """Count a job that a worker holds."""
        self._used.update(filter(None, (keys.unique, keys.limit_key)))

    def free(self, keys: Keys) -> None:
        """Undo one `hold`."""
        for key in filter(None, (keys.unique, keys.limit_key)):
            self._used[key] -= 1
            if self._used[key] <= 0:
                del self._used[key]
            self._advance(key)

    def set_numbers(self, numbers: Mapping[str, int]) -> None:
        """Replace the numbers of the limits. For a missing name, each job's own number counts."""
        if numbers != self._numbers:
            self._numbers = dict(numbers)
            self._advance(*self._lines)

    def _advance(self, *keys: str) -> None:
        """Make the first ticket of each line of these keys a candidate, if the key has room."""
        for key in keys:
            if (lines := self._lines.get(key)) is None:
                continue
            for queue, line in list(lines.items()):
                ticket = self._first(line)
                if ticket is not None and self._used[key] < ticket.keys.capacities(self._numbers)[key]:
                    heapq.heappush(self._candidates[queue], heapq.heappop(line))
                if not line:
                    del lines[queue]
            if not lines:
                del self._lines[key]

    def _first(self, heap: _Heap) -> Ticket | None:
        while heap and heap[0][2] not in self._tickets:
            heapq.heappop(heap)
        return self._tickets[heap[0][2]] if heap else None

    def _compact(self) -> None:
        self._removed = 0
        for heaps in (self._delayed, self._expiring, self._candidates, *self._lines.values()):
            for heap in heaps.values():
                heap[:] = sorted(item for item in heap if item[2] in self._tickets)
