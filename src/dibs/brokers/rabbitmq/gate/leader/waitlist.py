"""Gated jobs that wait in memory, and the keys in use. It decides which job starts next, in logarithmic time.

A due job is a candidate of its queues. A candidate that meets a full key moves to that key's line. While a key has
room, the first job of each of its lines is a candidate again, so a long line costs other keys nothing. A key that
waits for its rate or for the end of a pause is a full key with a timer. A job that is behind another one in its key's
order is in no line, and neither is one of a stopped task.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from dibs.brokers.rabbitmq.gate.leader.key_orders import KeyOrders
from dibs.brokers.rabbitmq.gate.leader.wait_queues import Item, Rotation, Ticket, WaitQueue, first_of, queue_of
from dibs.model.keys import Declared, Keys, RateOverride, Terms, override

#: Removed tickets stay in the heaps until there are this many more of them than waiting ones.
_SLACK = 1000


class Limits(NamedTuple):
    """The arguments of `Keys.terms`."""

    declared: Mapping[str, Declared]
    overrides: Mapping[str, int]
    rates: Mapping[str, RateOverride]


class Waitlist:
    """Not thread-safe. The caller reports with `hold` and `free` which keys are in use, and maintains `orders`."""

    def __init__(self, opens_at: Callable[[Keys, Terms, int], int]) -> None:
        """`opens_at` returns when a limit's key may start a job. If that becomes earlier, call `reconsider`."""
        self._opens_at = opens_at
        self.limits = Limits({}, {}, {})
        self.orders = KeyOrders(self._call_up)
        self.rotation = Rotation()
        self._terms: dict[str, Terms] = {}
        self._used: Counter[str] = Counter()
        self._tickets: dict[int, Ticket] = {}
        self._serials: dict[str, int] = {}
        self._by_unique: dict[str, set[int]] = {}
        self._last_serial = self._removed = self._now = 0
        # By queue; the lines by key and queue.
        self._delayed: defaultdict[str, list[Item]] = defaultdict(list)
        self._expiring: defaultdict[str, list[Item]] = defaultdict(list)
        self._candidates: dict[str, WaitQueue] = {}
        self._lines: dict[str, dict[str, WaitQueue]] = {}
        #: The tokens that wait for their order.
        self._behind: set[str] = set()
        #: The tasks whose jobs must not start, each with the tokens that have come to their turn.
        self.stopped: dict[str, set[str]] = {}
        #: The lanes of those that are stopped only in some.
        self._stopped_in: dict[str, Collection[str]] = {}
        #: When to look at a key's lines again, as a mapping and as a heap.
        self._timers: dict[str, int] = {}
        self._times: list[tuple[int, str]] = []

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
        if is_behind := not self.orders.may_start(ticket.token):
            self._behind.add(ticket.token)
        for queue in ticket.keys.waits_in(ticket.queue):
            if ticket.expires is not None:
                heapq.heappush(self._expiring[queue], (ticket.expires + 1, ticket.place, serial))
            if is_behind:
                continue
            if ticket.due is None:
                self._line_in(self._candidates, queue).push(serial)
            else:
                heapq.heappush(self._delayed[queue], (ticket.due, ticket.place, serial))

    def remove(self, token: str) -> None:
        """Remove a ticket, if it waits."""
        if (serial := self._serials.pop(token, None)) is None:
            return
        ticket = self._tickets.pop(serial)
        self._behind.discard(token)
        if ticket.task in self.stopped:
            self.stopped[ticket.task].discard(token)
        if (unique := ticket.keys.unique) and not ticket.keys.is_member:
            self._by_unique[unique].remove(serial)
            if not self._by_unique[unique]:
                del self._by_unique[unique]
        if self._lines:
            self.reconsider(ticket.keys.unique, ticket.keys.limit_key)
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
        if now != self._now:
            self.set_clock(now)
        expiring, delayed = self._expiring[queue], self._delayed[queue]
        if expiring and (ticket := first_of(expiring, self._tickets)) is not None and ticket.is_expired(now):
            return ticket
        if not delayed and queue not in self._candidates:  # most lanes of flows are never used
            return None
        candidates = self._line_in(self._candidates, queue)
        while delayed and first_of(delayed, self._tickets) is not None and delayed[0][0] <= now:
            candidates.push(heapq.heappop(delayed)[2])
        while (ticket := candidates.first()) is not None:
            keys = [key for key in (ticket.keys.unique, ticket.keys.limit_key) if key]
            if not self.orders.may_start(ticket.token):
                candidates.pop(ticket)
                self._behind.add(ticket.token)
            elif ticket.task in self.stopped and queue in self._stopped_in.get(ticket.task, (queue,)):
                candidates.pop(ticket)
                self.stopped[ticket.task].add(ticket.token)
            elif (full := next((key for key in keys if not self._has_room(key, ticket.keys)), None)) is None:
                return ticket
            else:
                self._line_in(self._lines.setdefault(full, {}), queue).push(candidates.pop(ticket))
                keys.remove(full)
            self.reconsider(*keys)
        return None

    def peek_any(self, lanes: Iterable[str], now: int) -> Ticket | None:
        """Return the best ticket of several lanes. Turns count within a queue, and age between queues."""
        heads = [(lane, ticket) for lane in lanes if (ticket := self.peek(lane, now)) is not None]
        if len(heads) < 2:
            return heads[0][1] if heads else None
        heads.sort(key=lambda head: (-head[1].priority, self.rotation.turn_of(head[1], head[0]), head[1].place))
        firsts = {queue_of(lane): ticket for lane, ticket in reversed(heads)}
        return min(firsts.values(), key=lambda head: (-head.priority, head.place))

    def next_time(self, queue: str) -> int | None:
        """Return when the next ticket of this queue becomes due or expires, or when any key opens."""
        heaps = self._delayed[queue], self._expiring[queue]
        times = [heap[0][0] for heap in heaps if heap and first_of(heap, self._tickets) is not None]
        return min([*times, self._times[0][0]] if self._times else times, default=None)

    def hold(self, keys: Keys) -> None:
        """Count a job that a worker holds."""
        self._used.update(filter(None, (keys.unique, keys.limit_key)))

    def free(self, keys: Keys) -> None:
        """Undo one `hold`."""
        for key in filter(None, (keys.unique, keys.limit_key)):
            self._used[key] -= 1
            if self._used[key] <= 0:
                del self._used[key]
            self.reconsider(key)

    def terms(self, keys: Keys) -> Terms:
        """Return the terms that count for a limited job."""
        return self._terms.get(keys.limit) or keys.terms(*self.limits)

    def set_limits(self, limits: Limits) -> bool:
        """Replace the limits, whose mappings must not change afterwards. Return whether they differ."""
        if limits == self.limits:
            return False
        self.limits = limits
        self._terms = {
            name: override(declared, limits.overrides.get(name), limits.rates.get(name))
            for name, declared in limits.declared.items()
        }
        self.reconsider_all()
        return True

    def set_stopped(self, paused: Collection[str], held: Mapping[str, Collection[str]]) -> None:
        """Start no job of these tasks, the `held` ones in the given lanes. All others wait in their old places."""
        before, lanes = self.stopped, {task: held[task] for task in held if task not in paused}
        self.stopped = {
            task: before.pop(task, set()) if lanes.get(task) == self._stopped_in.get(task) else set()
            for task in (*paused, *lanes)
        }
        self._stopped_in = lanes
        for tokens in before.values():
            for token in tokens:
                self.add(self._tickets[self._serials[token]])

    def set_clock(self, now: int) -> None:
        """Open the keys whose time has come."""
        has_gone_back, self._now = now < self._now, now
        if has_gone_back:
            self.reconsider_all()
        while self._times and self._times[0][0] <= now:
            at, key = heapq.heappop(self._times)
            if self._timers.get(key) == at:
                del self._timers[key]
                self.reconsider(key)

    def reconsider(self, *keys: str) -> None:
        """Make the first ticket of each line of these keys a candidate, if the key has room."""
        for key in keys:
            if (lines := self._lines.get(key)) is None:
                continue
            for queue, line in list(lines.items()):
                if (ticket := line.first()) is not None and self._has_room(key, ticket.keys):
                    self._candidates[queue].push(line.pop(ticket))
                    ticket = line.first()
                if ticket is None:
                    del lines[queue]
            if not lines:
                del self._lines[key]

    def reconsider_all(self) -> None:
        """Look at every line again, and set the timers again."""
        self._timers, self._times = {}, []
        self.reconsider(*self._lines)

    def _has_room(self, key: str, keys: Keys) -> bool:
        """Tell whether one of a job's keys lets it start. If only time is missing, set the key's timer."""
        if key == keys.unique:
            return key not in self._used
        terms = self.terms(keys)
        if self._used[key] >= terms.running:
            return False
        if (at := self._opens_at(keys, terms, self._now)) <= self._now:
            return True
        if key not in self._timers or at < self._timers[key]:
            self._timers[key] = at
            heapq.heappush(self._times, (at, key))
        return False

    def _call_up(self, token: str) -> None:
        if token in self._behind:
            self.add(self._tickets[self._serials[token]])

    def _line_in(self, lines: dict[str, WaitQueue], queue: str) -> WaitQueue:
        if (line := lines.get(queue)) is None:
            line = lines[queue] = WaitQueue(queue, self._tickets, self.rotation)
        return line

    def _compact(self) -> None:
        self._removed = 0
        for heap in (*self._delayed.values(), *self._expiring.values()):
            heap[:] = sorted(item for item in heap if item[2] in self._tickets)
        for lines in (self._candidates, *self._lines.values()):
            for line in lines.values():
                line.compact()
        self.rotation.keep_only(self._tickets.values())
        self._timers = {key: at for key, at in self._timers.items() if key in self._lines}
        self._times = sorted((at, key) for key, at in self._timers.items())
