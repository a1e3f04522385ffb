"""The deliveries of one executor by run number, in the order in which it starts them. A group stays columns."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

from dibs.brokers.batches import Group, join
from dibs.model.message import Delivery


@dataclass(frozen=True, slots=True, eq=False)
class _Span:
    """A group whose runs have consecutive numbers from `first` on."""

    group: Group
    first: int


class Runs(Mapping[int, Delivery]):
    """Reading a delivery of a group makes a new object."""

    def __init__(self) -> None:
        #: None for the runs in `_ungrouped`.
        self._spans: dict[int, _Span | None] = {}
        self._ungrouped: dict[int, Delivery] = {}
        #: The size of all bodies.
        self.body_bytes = 0

    def __len__(self) -> int:
        return len(self._spans)

    def __iter__(self) -> Iterator[int]:
        return iter(self._spans)

    def __contains__(self, number: object) -> bool:
        return number in self._spans

    def __getitem__(self, number: int) -> Delivery:
        span = self._spans[number]
        return self._ungrouped[number] if span is None else span.group[number - span.first]

    def __setitem__(self, number: int, delivery: Delivery) -> None:
        self._spans[number], self._ungrouped[number] = None, delivery

    def add(self, numbers: Sequence[int], part: Sequence[Delivery]) -> int:
        """Add a list or a group at the end, and return the size of its bodies. The numbers are consecutive."""
        body_bytes = 0
        if type(part) is Group:
            self._spans |= dict.fromkeys(numbers, _Span(part, numbers[0]))
            body_bytes = sum(map(len, part.columns.bodies))
        else:
            number = numbers[0]
            for delivery in part:
                self._spans[number], self._ungrouped[number] = None, delivery
                body_bytes += len(delivery.message.body)
                number += 1
        self.body_bytes += body_bytes
        return body_bytes

    def take(self, numbers: Sequence[int]) -> Sequence[Delivery]:
        """Remove and return the deliveries of these ascending numbers."""
        if len(self._ungrouped) < len(self._spans):
            return self._take_parts(numbers)
        taken = []
        for number in numbers:
            del self._spans[number]
            delivery = self._ungrouped.pop(number)
            self.body_bytes -= len(delivery.message.body)
            taken.append(delivery)
        return taken

    def _take_parts(self, numbers: Sequence[int]) -> Sequence[Delivery]:
        parts: list[Sequence[Delivery]] = []
        place = 0
        for span, neighbours in groupby(map(self._spans.pop, numbers)):
            own = numbers[place : place + len(list(neighbours))]
            place += len(own)
            if span is None:
                parts.append(list(map(self._ungrouped.pop, own)))
            elif own[-1] - own[0] < len(own):
                parts.append(span.group.pick(range(own[0] - span.first, own[-1] - span.first + 1)))
            else:
                parts.append(span.group.pick([number - span.first for number in own]))
        self.body_bytes -= sum(map(_count_bytes, parts))
        return join(*parts)


def _count_bytes(part: Sequence[Delivery]) -> int:
    return sum(map(len, part.columns.bodies if type(part) is Group else [each.message.body for each in part]))
