"""What an engine must provide for fair turns: a `TurnTable`.

The turns are a column of `dibs_waiting`, and the clocks are in `dibs_turns`. A value of `fair` has no row of its own.
Its turns are read from its waiting jobs, so it leaves nothing behind.
"""

from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from dibs.brokers.tables.connection import Connection

# Served by the primary key.
_CLOCKS = "SELECT rank, clock, shared FROM dibs_turns WHERE of_queue = ?"


class FairValue(NamedTuple):
    """A value of `fair` in one queue and priority."""

    queue: str
    rank: int
    fair: str


class Span(NamedTuple):
    """The clock of a `FairValue`, and the lowest and highest turn of its waiting jobs."""

    clock: int
    first: int | None
    last: int | None


class TurnClock(NamedTuple):
    """The progress of one queue and priority. Both numbers only grow."""

    #: The highest turn that was started.
    turn: int = 0
    #: The last turn of the gated jobs without `fair`.
    shared: int = 0


class TurnTable(Protocol):
    """As `GateTable`. Concurrent writers may give one turn twice, which does no harm."""

    @abstractmethod
    def spans(self, connection: Connection, values: Collection[FairValue]) -> dict[FairValue, Span]:
        """Return the span of each value."""

    @abstractmethod
    def fronts(self, connection: Connection, keys: Sequence[tuple[str, int, str]]) -> list[int | None]:
        """Return the lowest turn in the lines of each limit's key, which follows a queue and a priority."""

    @abstractmethod
    def of_jobs(self, connection: Connection, seqs: Sequence[int]) -> dict[tuple[int, FairValue], int]:
        """Return the turns that these jobs have, by their `seq` and value."""

    @abstractmethod
    def assign(self, connection: Connection, turns: Sequence[tuple[int, int, str]]) -> None:
        """Put rows that `GateTable.promote` returned in the line `FAIR`. Each is a turn, a `seq` and a queue."""

    @abstractmethod
    def clocks(self, connection: Connection, queue: str) -> dict[int, TurnClock]:
        """Return the clocks of a queue by priority."""

    @abstractmethod
    def advance(self, connection: Connection, clocks: Mapping[tuple[str, int], TurnClock]) -> None:
        """Store clocks by queue and priority. An engine may skip one that another claim has locked."""


def read_clocks(connection: Connection, queue: str) -> dict[int, TurnClock]:
    """Return the clocks of a queue by priority."""
    return {rank: TurnClock(*clock) for rank, *clock in connection.execute(_CLOCKS, (queue,))}
