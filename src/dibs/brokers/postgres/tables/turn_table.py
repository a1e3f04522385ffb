"""The statements of fair turns for PostgreSQL, each with one round trip at most. See `functions/turns.sql`."""

from collections.abc import Collection, Mapping, Sequence
from itertools import starmap

from dibs.brokers.postgres.tables.gate_snapshot import GateSnapshots
from dibs.brokers.sql.gate.turn_table import FairValue, Span, TurnClock, TurnTable, read_clocks
from dibs.brokers.tables.connection import Connection

_SPANS = "SELECT * FROM dibs_spans(?, ?, ?)"
_FRONTS = "SELECT * FROM dibs_fronts(?, ?, ?)"
_OF_JOBS = "SELECT place, of_queue, rank, fair, turn FROM dibs_turns_of(?)"
_ASSIGN = "SELECT dibs_assign_turns(?, ?, ?)"
_ADVANCE = "SELECT dibs_advance_turns(?, ?, ?, ?)"


class PostgresTurnTable(TurnTable):
    def __init__(self, snapshots: GateSnapshots) -> None:
        self._snapshots = snapshots

    def spans(self, connection: Connection, values: Collection[FairValue]) -> dict[FairValue, Span]:
        found = connection.execute(_SPANS, list(zip(*values, strict=True)))
        return dict(zip(values, starmap(Span, found), strict=True))

    def fronts(self, connection: Connection, keys: Sequence[tuple[str, int, str]]) -> list[int | None]:
        return [turn for (turn,) in connection.execute(_FRONTS, list(zip(*keys, strict=True)))]

    def of_jobs(self, connection: Connection, seqs: Sequence[int]) -> dict[tuple[int, FairValue], int]:
        return {(seq, FairValue(*value)): turn for seq, *value, turn in connection.execute(_OF_JOBS, (seqs,))}

    def assign(self, connection: Connection, turns: Sequence[tuple[int, int, str]]) -> None:
        connection.execute(_ASSIGN, list(zip(*turns, strict=True)))

    def clocks(self, connection: Connection, queue: str) -> dict[int, TurnClock]:
        if (clocks := self._snapshots.read(connection).queues[queue].clocks) is None:
            return read_clocks(connection, queue)
        return {rank: TurnClock(*clock) for rank, *clock in clocks}

    def advance(self, connection: Connection, clocks: Mapping[tuple[str, int], TurnClock]) -> None:
        connection.executemany(_ADVANCE, [(*of, *clock) for of, clock in clocks.items()])
