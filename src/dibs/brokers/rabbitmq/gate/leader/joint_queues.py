"""The wait queues of jobs that have met several closed limits.

Between the wait queues of two keys that open in turn, a backlog would move back and forth for every start. So a job
that meets another closed key enters the *joint queue* of the keys that it has met. Only the first job there goes on,
as a *scout*. While the scout waits for any of those keys, no other job of that queue could start either.

Scouts share joint queues of fewer keys in turn, so those of many tenants do not move between two common limits.
"""

from collections.abc import Callable

from dibs.brokers.rabbitmq.gate.leader.wait_queues import Rotation, WaitEntry, WaitQueue

#: A lane, and some keys of limits.
_Name = tuple[str, frozenset[str]]


class _JointQueue:
    __slots__ = ("entries", "is_mixed", "order", "scouts", "value")

    def __init__(self, lane: str, rotation: Rotation, value: str) -> None:
        #: By serial number. It includes the scouts.
        self.entries: dict[int, WaitEntry] = {}
        self.order = WaitQueue(lane, self.entries, rotation)
        self.scouts: set[str] = set()
        #: A `fair` value, and whether any entry has had another one.
        self.value, self.is_mixed = value, False


class JointQueues:
    """A part of the waitlist. It calls `offer` with a lane and a token to make that job a candidate again."""

    def __init__(self, rotation: Rotation, offer: Callable[[str, str], None]) -> None:
        self._rotation = rotation
        self._offer = offer
        self._queues: dict[_Name, _JointQueue] = {}
        #: By lane and token, the keys of each queue that a job is in. Each set contains the next one.
        self._paths: dict[tuple[str, str], list[frozenset[str]]] = {}
        #: By `fair` value, the queues that may have another first job when that value has had its turn.
        self._led_by: dict[str, set[_Name]] = {}

    def sort_keys(self, lane: str, entry: WaitEntry) -> list[str]:
        """Return a job's keys in the order in which to check them, so that it leaves no queue that is closed."""
        path = self._paths.get((lane, entry.token), ())
        return sorted(entry.keys.all_keys, key=lambda key: -sum(key in keys for keys in path))

    def enter(self, lane: str, serial: int, entry: WaitEntry, closed: str) -> bool:
        """Take a candidate that has met a closed key. Return False if it belongs in that key's own wait queue."""
        if closed == entry.keys.unique:
            self.leave(lane, serial, entry)
            return False
        path, keys = self._paths.setdefault((lane, entry.token), []), frozenset([closed])
        while path and closed not in path[-1]:
            keys |= path[-1]
            self._take_out((lane, path.pop()), serial)
        if keys not in path:
            path.append(keys)
        if len(keys) == 1:
            return False
        if (lane, keys) not in self._queues:
            self._queues[lane, keys] = _JointQueue(lane, self._rotation, entry.keys.fair)
        queue = self._queues[lane, keys]
        if serial not in queue.entries:
            queue.entries[serial] = entry
            queue.order.push(serial)
            queue.is_mixed |= entry.keys.fair != queue.value
        queue.scouts.discard(entry.token)
        self._send_scout((lane, keys))
        return True

    def leave(self, lane: str, serial: int, entry: WaitEntry) -> None:
        """Forget a job that no longer waits for a limit in this lane."""
        for keys in self._paths.pop((lane, entry.token), ()):
            self._take_out((lane, keys), serial)

    def on_removed(self, serial: int, entry: WaitEntry) -> None:
        """Follow the removal of any job from the waitlist. It may have used the turn of its value."""
        if entry.keys.more:
            for lane in entry.keys.waits_in(entry.queue):
                self.leave(lane, serial, entry)
        for name in self._led_by.pop(entry.keys.fair, ()):
            if name in self._queues:
                self._send_scout(name)

    def compact(self) -> None:
        """Free the memory of removed entries."""
        for queue in self._queues.values():
            queue.order.compact()

    def _take_out(self, name: _Name, serial: int) -> None:
        if (queue := self._queues.get(name)) is not None:
            queue.scouts.discard(queue.entries.pop(serial).token)
            self._send_scout(name)

    def _send_scout(self, name: _Name) -> None:
        queue = self._queues[name]
        if (first := queue.order.first()) is None:
            del self._queues[name]
            return
        if queue.is_mixed:
            self._led_by.setdefault(first.keys.fair, set()).add(name)
        if first.token not in queue.scouts:
            queue.scouts.add(first.token)
            self._offer(name[0], first.token)
