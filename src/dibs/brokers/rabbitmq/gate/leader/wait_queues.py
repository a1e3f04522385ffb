"""Tickets in the order in which they start: by priority, then by the turn of their `fair` value, then by place.

Only a value's next job has a turn. So jobs that are blocked or cancelled cost their value no turns, and save it none.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping

import msgspec

from dibs.brokers.rates import next_turn
from dibs.model.keys import Keys

#: It separates a queue's name from that of a lane. The lanes of a queue have their own workers, and share the turns.
LANE = "\0"


class Ticket(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What decides when a waiting job starts. Times are ms since 1970."""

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


#: A negated priority or a time, a ticket's place, and its serial number.
Item = tuple[int, int, int]
#: A negated priority, a turn, a place and a serial number.
_Rank = tuple[int, int, int, int]


def queue_of(lane: str) -> str:
    """Return the queue to which a lane belongs."""
    return lane.partition(LANE)[0]


def first_of(heap: list[Item], tickets: Mapping[int, Ticket]) -> Ticket | None:
    """Drop the leading items whose tickets were removed, and return the first ticket."""
    while heap and heap[0][2] not in tickets:
        heapq.heappop(heap)
    return tickets[heap[0][2]] if heap else None


class Rotation:
    """The next turn of each `fair` value, by queue and priority."""

    def __init__(self) -> None:
        self._clocks: dict[tuple[str, int], int] = {}
        self._turns: dict[tuple[str, int, str], int] = {}

    def turn_of(self, ticket: Ticket, lane: str) -> int:
        """Return the turn of a due ticket if it is the next of its value. A new value gets its turn now."""
        if ticket.turn:
            return ticket.turn
        seat = queue_of(lane), ticket.priority, ticket.keys.fair
        if (turn := self._turns.get(seat)) is None:
            turn = self._turns[seat] = next_turn(self._clocks.get(seat[:2], 0), None)
        return turn

    def start(self, ticket: Ticket, lane: str) -> int:
        """Use the ticket's turn, and return it."""
        if ticket.turn:
            return ticket.turn
        seat = queue_of(lane), ticket.priority, ticket.keys.fair
        turn, scope = self._turns.get(seat) or self.turn_of(ticket, lane), seat[:2]
        clock = self._clocks[scope] = max(turn, self._clocks.get(scope, 0))
        self._turns[seat] = next_turn(clock, turn)
        return turn

    def keep_only(self, tickets: Iterable[Ticket]) -> None:
        """Forget the values that none of these tickets has."""
        values = {ticket.keys.fair for ticket in tickets}
        self._turns = {seat: turn for seat, turn in self._turns.items() if seat[2] in values}


class WaitQueue:
    """Due tickets of one lane. A ticket leaves by `pop`, or by its removal from `tickets`."""

    __slots__ = ("_by_value", "_lane", "_ranked", "_ranks", "_rotation", "_shared", "_tickets")

    def __init__(self, lane: str, tickets: Mapping[int, Ticket], rotation: Rotation) -> None:
        """`tickets` has all waiting tickets, by serial number."""
        self._lane = lane
        self._tickets = tickets
        self._rotation = rotation
        #: The tickets without `fair`, and the others.
        self._shared: list[Item] = []
        self._by_value: dict[str, list[Item]] = {}
        #: The rank of each value's first ticket, as a mapping and as a heap. It may have become worse since.
        self._ranks: dict[str, _Rank] = {}
        self._ranked: list[tuple[_Rank, str]] = []

    def push(self, serial: int) -> None:
        """Add the ticket with this serial number."""
        ticket = self._tickets[serial]
        item = -ticket.priority, ticket.place, serial
        if not ticket.keys.fair:
            heapq.heappush(self._shared, item)
            return
        value = _value_of(ticket)
        heapq.heappush(self._by_value.setdefault(value, []), item)
        rank = self._rank(item)
        if value not in self._ranks or rank < self._ranks[value]:
            self._ranks[value] = rank
            heapq.heappush(self._ranked, (rank, value))

    def first(self) -> Ticket | None:
        """Return the ticket that is next."""
        shared = first_of(self._shared, self._tickets)
        if not self._ranked or (fair := self._first_fair()) is None:
            return shared
        return shared if shared is not None and self._rank(self._shared[0]) < fair else self._tickets[fair[3]]

    def pop(self, first: Ticket) -> int:
        """Take out the ticket that `first` has just returned, and return its serial number."""
        return heapq.heappop(self._by_value[_value_of(first)] if first.keys.fair else self._shared)[2]

    def compact(self) -> None:
        """Free the memory of removed tickets."""
        serials = [item[2] for heap in (self._shared, *self._by_value.values()) for item in heap]
        self._shared, self._by_value, self._ranks, self._ranked = [], {}, {}, []
        for serial in serials:
            if serial in self._tickets:
                self.push(serial)

    def _first_fair(self) -> _Rank | None:
        while self._ranked:
            rank, value = self._ranked[0]
            if self._ranks.get(value) is not rank:
                heapq.heappop(self._ranked)
            elif first_of(heap := self._by_value[value], self._tickets) is None:
                del self._by_value[value], self._ranks[value]
            elif (current := self._rank(heap[0])) == rank:
                return rank
            else:
                self._ranks[value] = current
                heapq.heapreplace(self._ranked, (current, value))
        return None

    def _rank(self, item: Item) -> _Rank:
        priority, place, serial = item
        return priority, self._rotation.turn_of(self._tickets[serial], self._lane), place, serial


def _value_of(ticket: Ticket) -> str:
    """A ticket with a turn of its own does not wait behind the others of its value."""
    return f"{LANE}{ticket.token}" if ticket.turn else ticket.keys.fair
