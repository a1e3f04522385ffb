"""Entries in the order in which they start: by priority, then by the turn of their `fair` value, then by place.

Only a value's next job has a turn. So jobs that are blocked or cancelled cost their value no turns, and save it none.
"""

import heapq
from collections.abc import Iterable, Mapping

import msgspec

from dibs.brokers.rates import next_turn
from dibs.model.keys import Keys

#: It separates a queue's name from that of a lane. The lanes of a queue have their own workers, and share the turns.
LANE = "\0"


class WaitEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The fields that decide when a waiting job starts. Times are ms since 1970."""

    #: The caller's name for the job.
    token: str
    queue: str
    task: str | None = None
    keys: Keys
    priority: int
    #: Among equal priorities and turns, the lowest place starts first.
    place: int
    due: int | None = None
    expires: int | None = None
    #: The turn that a fair job has already had, if a worker gave it back.
    turn: int = 0

    def is_expired(self, now: int) -> bool:
        """Tell whether a worker would bury the job instead of running it."""
        return self.expires is not None and self.expires < now


#: A negated priority or a time, an entry's place, and its serial number.
Item = tuple[int, int, int]
#: A negated priority, a turn, a place and a serial number.
_Rank = tuple[int, int, int, int]


def queue_of(lane: str) -> str:
    """Return the queue to which a lane belongs."""
    return lane.partition(LANE)[0]


def first_of(heap: list[Item], entries: Mapping[int, WaitEntry]) -> WaitEntry | None:
    """Drop the leading items whose entries were removed, and return the first entry."""
    while heap and heap[0][2] not in entries:
        heapq.heappop(heap)
    return entries[heap[0][2]] if heap else None


class Rotation:
    """The next turn of each `fair` value, by queue and priority."""

    def __init__(self) -> None:
        self._clocks: dict[tuple[str, int], int] = {}
        self._turns: dict[tuple[str, int, str], int] = {}

    def turn_of(self, entry: WaitEntry, lane: str) -> int:
        """Return the turn of a due entry if it is the next of its value. A new value gets its turn now."""
        if entry.turn:
            return entry.turn
        seat = queue_of(lane), entry.priority, entry.keys.fair
        if (turn := self._turns.get(seat)) is None:
            turn = self._turns[seat] = next_turn(self._clocks.get(seat[:2], 0), None)
        return turn

    def start(self, entry: WaitEntry, lane: str) -> int:
        """Use the entry's turn, and return it."""
        if entry.turn:
            return entry.turn
        seat = queue_of(lane), entry.priority, entry.keys.fair
        turn, scope = self._turns.get(seat) or self.turn_of(entry, lane), seat[:2]
        clock = self._clocks[scope] = max(turn, self._clocks.get(scope, 0))
        self._turns[seat] = next_turn(clock, turn)
        return turn

    def keep_only(self, entries: Iterable[WaitEntry]) -> None:
        """Forget the values that none of these entries has."""
        values = {entry.keys.fair for entry in entries}
        self._turns = {seat: turn for seat, turn in self._turns.items() if seat[2] in values}


class WaitQueue:
    """The due entries of one lane. An entry leaves by `pop`, or by its removal from `entries`."""

    __slots__ = ("_by_value", "_entries", "_lane", "_ranked", "_ranks", "_rotation", "_shared")

    def __init__(self, lane: str, entries: Mapping[int, WaitEntry], rotation: Rotation) -> None:
        """`entries` has all waiting entries, by serial number."""
        self._lane = lane
        self._entries = entries
        self._rotation = rotation
        #: The entries without `fair`, and the others.
        self._shared: list[Item] = []
        self._by_value: dict[str, list[Item]] = {}
        #: The rank of each value's first entry, as a mapping and as a heap. It may have become worse since.
        self._ranks: dict[str, _Rank] = {}
        self._ranked: list[tuple[_Rank, str]] = []

    def push(self, serial: int) -> None:
        """Add the entry with this serial number."""
        entry = self._entries[serial]
        item = -entry.priority, entry.place, serial
        if not entry.keys.fair:
            heapq.heappush(self._shared, item)
            return
        value = _value_of(entry)
        heapq.heappush(self._by_value.setdefault(value, []), item)
        rank = self._rank(item)
        if value not in self._ranks or rank < self._ranks[value]:
            self._ranks[value] = rank
            heapq.heappush(self._ranked, (rank, value))

    def first(self) -> WaitEntry | None:
        """Return the entry that is next."""
        shared = first_of(self._shared, self._entries)
        if not self._ranked or (fair := self._first_fair()) is None:
            return shared
        return shared if shared is not None and self._rank(self._shared[0]) < fair else self._entries[fair[3]]

    def pop(self, first: WaitEntry) -> int:
        """Take out the entry that `first` has just returned, and return its serial number."""
        return heapq.heappop(self._by_value[_value_of(first)] if first.keys.fair else self._shared)[2]

    def compact(self) -> None:
        """Free the memory of removed entries."""
        serials = [item[2] for heap in (self._shared, *self._by_value.values()) for item in heap]
        self._shared, self._by_value, self._ranks, self._ranked = [], {}, {}, []
        for serial in serials:
            if serial in self._entries:
                self.push(serial)

    def _first_fair(self) -> _Rank | None:
        while self._ranked:
            rank, value = self._ranked[0]
            if self._ranks.get(value) is not rank:
                heapq.heappop(self._ranked)
            elif first_of(heap := self._by_value[value], self._entries) is None:
                del self._by_value[value], self._ranks[value]
            elif (current := self._rank(heap[0])) == rank:
                return rank
            else:
                self._ranks[value] = current
                heapq.heapreplace(self._ranked, (current, value))
        return None

    def _rank(self, item: Item) -> _Rank:
        priority, place, serial = item
        return priority, self._rotation.turn_of(self._entries[serial], self._lane), place, serial


def _value_of(entry: WaitEntry) -> str:
    """An entry with a turn of its own does not wait behind the others of its value."""
    return f"{LANE}{entry.token}" if entry.turn else entry.keys.fair
