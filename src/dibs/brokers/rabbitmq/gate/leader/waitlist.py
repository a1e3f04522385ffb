"""Gated jobs that wait in memory, and the keys in use. It decides which job starts next, in logarithmic time.

A due job is a candidate of its queues. A candidate that meets a full key moves to that key's wait queue. While a key
has room, the first job of each of its wait queues is a candidate again, so a long one costs other keys nothing. A key
that waits for its rate or for the end of a pause is a full key with a timer. A job that is behind another one in its
key's order is in no wait queue, and neither is a job of a stopped task. For several limits, see `joint_queues.py`.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from dibs.brokers.rabbitmq.gate.leader.joint_queues import JointQueues
from dibs.brokers.rabbitmq.gate.leader.key_orders import KeyOrders
from dibs.brokers.rabbitmq.gate.leader.wait_queues import Item, Rotation, WaitEntry, WaitQueue, first_of, queue_of
from dibs.model.keys import Declared, Keys, RateOverride, Terms, override

#: Removed entries stay in the heaps until there are this many more of them than waiting ones.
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
        self.orders = KeyOrders(self._on_free)
        self.rotation = Rotation()
        self._terms: dict[str, Terms] = {}
        self._used: Counter[str] = Counter()
        self._entries: dict[int, WaitEntry] = {}
        self._serials: dict[str, int] = {}
        self._by_unique: dict[str, set[int]] = {}
        self._last_serial = self._removed = self._now = 0
        # By queue; the wait queues by key and queue.
        self._delayed: defaultdict[str, list[Item]] = defaultdict(list)
        self._expiring: defaultdict[str, list[Item]] = defaultdict(list)
        self._candidates: dict[str, WaitQueue] = {}
        self._wait_queues: dict[str, dict[str, WaitQueue]] = {}
        self._joint = JointQueues(self.rotation, self._offer)
        #: The tokens that wait for their order.
        self._behind: set[str] = set()
        #: The tasks whose jobs must not start, each with the tokens that have come to their turn.
        self.stopped: dict[str, set[str]] = {}
        #: The lanes of those that are stopped only in some.
        self._stopped_in: dict[str, Collection[str]] = {}
        #: When to check a key's wait queues again, as a mapping and as a heap.
        self._timers: dict[str, int] = {}
        self._times: list[tuple[int, str]] = []

    def __iter__(self) -> Iterator[WaitEntry]:
        """Yield the waiting entries."""
        return iter(self._entries.values())

    def add(self, entry: WaitEntry) -> None:
        """Add an entry, or replace the one with its token."""
        self.remove(entry.token)
        serial = self._last_serial = self._serials[entry.token] = self._last_serial + 1
        self._entries[serial] = entry
        if entry.keys.unique and not entry.keys.is_member:
            self._by_unique.setdefault(entry.keys.unique, set()).add(serial)
        if is_behind := not self.orders.may_start(entry.token):
            self._behind.add(entry.token)
        for queue in entry.keys.waits_in(entry.queue):
            if entry.expires is not None:
                heapq.heappush(self._expiring[queue], (entry.expires + 1, entry.place, serial))
            if is_behind:
                continue
            if entry.due is None:
                self._wait_queue_in(self._candidates, queue).push(serial)
            else:
                heapq.heappush(self._delayed[queue], (entry.due, entry.place, serial))

    def remove(self, token: str) -> None:
        """Remove an entry, if it waits."""
        if (serial := self._serials.pop(token, None)) is None:
            return
        entry = self._entries.pop(serial)
        self._behind.discard(token)
        if entry.task in self.stopped:
            self.stopped[entry.task].discard(token)
        if (unique := entry.keys.unique) and not entry.keys.is_member:
            self._by_unique[unique].remove(serial)
            if not self._by_unique[unique]:
                del self._by_unique[unique]
        self._joint.on_removed(serial, entry)
        if self._wait_queues:
            self.reconsider(*entry.keys.all_keys)
        self._removed += 1
        if self._removed > len(self._entries) + _SLACK:
            self._compact()

    def find_waiting(self, unique: str, now: int) -> WaitEntry | None:
        """Return the entry into which a call with this unique key is merged."""
        entries = (self._entries[serial] for serial in self._by_unique.get(unique, ()))
        alive = (entry for entry in entries if not entry.is_expired(now))
        return min(alive, key=lambda entry: (max(entry.due or 0, now), entry.place), default=None)

    def peek(self, queue: str, now: int) -> WaitEntry | None:
        """Return an expired entry, or else the best one that may start. To start it, call `hold` and `remove`."""
        if now != self._now:
            self.set_clock(now)
        expiring = self._expiring[queue]
        if expiring and (entry := first_of(expiring, self._entries)) is not None and entry.is_expired(now):
            return entry
        return self._first_candidate(queue, now)

    def peek_any(self, lanes: Iterable[str], now: int) -> WaitEntry | None:
        """Return the best entry of several lanes. An expired one that loses does not hold back its lane."""
        heads = [(lane, entry) for lane in lanes if (entry := self.peek(lane, now)) is not None]
        if len(heads) < 2:
            return heads[0][1] if heads else None
        best = self._best_of(heads)
        if best.is_expired(now) or not any(entry.is_expired(now) for _, entry in heads):
            return best
        return self._best_of([(lane, entry) for lane, _ in heads if (entry := self._first_candidate(lane, now))])

    def next_time(self, queue: str) -> int | None:
        """Return when the next entry of this queue becomes due or expires, or when any key opens."""
        heaps = self._delayed[queue], self._expiring[queue]
        times = [heap[0][0] for heap in heaps if heap and first_of(heap, self._entries) is not None]
        return min([*times, self._times[0][0]] if self._times else times, default=None)

    def hold(self, keys: Keys) -> None:
        """Count a job that a worker holds."""
        self._used.update(keys.all_keys)

    def free(self, keys: Keys) -> None:
        """Undo one `hold`."""
        for key in keys.all_keys:
            self._used[key] -= 1
            if self._used[key] <= 0:
                del self._used[key]
            self.reconsider(key)

    def terms(self, keys: Keys) -> Terms:
        """Return the terms that count for a limited job."""
        terms = self._terms.get(keys.limit)
        return keys.terms(*self.limits) if terms is None else terms.allowing(keys.max_cost)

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
                self.add(self._entries[self._serials[token]])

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
        """Make the first entry of each wait queue of these keys a candidate, if the key has room."""
        for key in keys:
            if (wait_queues := self._wait_queues.get(key)) is None:
                continue
            for queue, wait_queue in list(wait_queues.items()):
                if (entry := wait_queue.first()) is not None and self._has_room(key, entry.keys):
                    self._candidates[queue].push(wait_queue.pop(entry))
                    entry = wait_queue.first()
                if entry is None:
                    del wait_queues[queue]
            if not wait_queues:
                del self._wait_queues[key]

    def reconsider_all(self) -> None:
        """Check every wait queue again, and set the timers again."""
        self._timers, self._times = {}, []
        self.reconsider(*self._wait_queues)

    def _first_candidate(self, queue: str, now: int) -> WaitEntry | None:
        """Return the best entry that may start."""
        delayed = self._delayed[queue]
        if not delayed and queue not in self._candidates:  # most lanes of flows are never used
            return None
        candidates = self._wait_queue_in(self._candidates, queue)
        while delayed and first_of(delayed, self._entries) is not None and delayed[0][0] <= now:
            candidates.push(heapq.heappop(delayed)[2])
        while (entry := candidates.first()) is not None:
            keys = self._joint.sort_keys(queue, entry) if entry.keys.more else list(entry.keys.all_keys)
            if entry.is_expired(now):  # `peek` still finds it
                self._joint.leave(queue, candidates.pop(entry), entry)
            elif not self.orders.may_start(entry.token):
                self._joint.leave(queue, candidates.pop(entry), entry)
                self._behind.add(entry.token)
            elif entry.task in self.stopped and queue in self._stopped_in.get(entry.task, (queue,)):
                self._joint.leave(queue, candidates.pop(entry), entry)
                self.stopped[entry.task].add(entry.token)
            elif (full := next((key for key in keys if not self._has_room(key, entry.keys)), None)) is None:
                return entry
            else:
                serial = candidates.pop(entry)
                if not (entry.keys.more and self._joint.enter(queue, serial, entry, full)):
                    self._wait_queue_in(self._wait_queues.setdefault(full, {}), queue).push(serial)
                keys.remove(full)
            self.reconsider(*keys)
        return None

    def _best_of(self, heads: list[tuple[str, WaitEntry]]) -> WaitEntry:
        """Compare entries of different lanes. Turns count within a queue, and age between queues."""
        heads.sort(key=lambda head: (-head[1].priority, self.rotation.turn_of(head[1], head[0]), head[1].place))
        firsts = {queue_of(lane): entry for lane, entry in reversed(heads)}
        return min(firsts.values(), key=lambda head: (-head.priority, head.place))

    def _has_room(self, key: str, keys: Keys) -> bool:
        """Tell whether one of a job's keys lets it start. If only time is missing, set the key's timer."""
        if key == keys.unique:
            return key not in self._used
        if keys.more:
            keys = next(each for each in keys.limits if each.limit_key == key)
        terms = self.terms(keys)
        if self._used[key] >= terms.running:
            return False
        if (at := self._opens_at(keys, terms, self._now)) <= self._now:
            return True
        if key not in self._timers or at < self._timers[key]:
            self._timers[key] = at
            heapq.heappush(self._times, (at, key))
        return False

    def _offer(self, lane: str, token: str) -> None:
        self._candidates[lane].push(self._serials[token])

    def _on_free(self, token: str) -> None:
        if token in self._behind:
            self.add(self._entries[self._serials[token]])

    def _wait_queue_in(self, wait_queues: dict[str, WaitQueue], queue: str) -> WaitQueue:
        if (wait_queue := wait_queues.get(queue)) is None:
            wait_queue = wait_queues[queue] = WaitQueue(queue, self._entries, self.rotation)
        return wait_queue

    def _compact(self) -> None:
        self._removed = 0
        for heap in (*self._delayed.values(), *self._expiring.values()):
            heap[:] = sorted(item for item in heap if item[2] in self._entries)
        for wait_queues in (self._candidates, *self._wait_queues.values()):
            for wait_queue in wait_queues.values():
                wait_queue.compact()
        self._joint.compact()
        self.rotation.keep_only(self._entries.values())
        self._timers = {key: at for key, at in self._timers.items() if key in self._wait_queues}
        self._times = sorted((at, key) for key, at in self._timers.items())
