"""The statements of fair turns for SQLite."""

import json
from collections.abc import Collection, Mapping, Sequence

from dibs.brokers.sql.gate.lines import FAIR, RESTING
from dibs.brokers.sql.gate.turn_table import FairValue, Span, TurnClock, TurnTable, read_clocks
from dibs.brokers.tables.connection import Connection

# Served by the primary key and dibs_waiting_fair. A plus sign hides a type from the converters of `enqueue_in`.
_OF_VALUE = "FROM dibs_waiting WHERE of_queue = ?1 AND rank = ?2 AND fair = ?3 AND turn NOTNULL"
_SPAN = f"""
SELECT ifnull((SELECT clock FROM dibs_turns WHERE of_queue = ?1 AND rank = ?2), 0),
       (SELECT min(turn) {_OF_VALUE}) + 0, (SELECT max(turn) {_OF_VALUE}) + 0
"""  # noqa: S608 -- of constants
# Served by dibs_waiting_turn.
_FRONT = (
    "SELECT min(turn) AS first FROM dibs_waiting WHERE of_queue = ?1 AND rank = ?2 AND line = {} AND turn NOTNULL"
)
_FRONT_OF_KEY = f"""
SELECT min(first) FROM ({_FRONT.format(f"'{FAIR}' || ?3")} UNION ALL {_FRONT.format(f"'{RESTING}{FAIR}' || ?3")})
"""  # noqa: S608 -- of constants
# Served by the primary keys.
_OF_JOBS = """
SELECT +place, +of_queue, +rank, +fair, +turn FROM dibs_waiting
WHERE place IN (SELECT value FROM json_each(?)) AND +turn NOTNULL
"""
_ASSIGN = f"UPDATE dibs_waiting SET turn = ?, line = '{FAIR}' WHERE place = ? AND of_queue = ?"  # noqa: S608
_ADVANCE = "INSERT OR REPLACE INTO dibs_turns (of_queue, rank, clock, shared) VALUES (?, ?, ?, ?)"


class SqliteTurnTable(TurnTable):
    def spans(self, connection: Connection, values: Collection[FairValue]) -> dict[FairValue, Span]:
        return {value: Span(*connection.execute(_SPAN, value).fetchone()) for value in values}

    def fronts(self, connection: Connection, keys: Sequence[tuple[str, int, str]]) -> list[int | None]:
        return [connection.execute(_FRONT_OF_KEY, key).fetchone()[0] for key in keys]

    def of_jobs(self, connection: Connection, seqs: Sequence[int]) -> dict[tuple[int, FairValue], int]:
        found = connection.execute(_OF_JOBS, (json.dumps(seqs),))
        return {(seq, FairValue(*value)): turn for seq, *value, turn in found}

    def assign(self, connection: Connection, turns: Sequence[tuple[int, int, str]]) -> None:
        connection.executemany(_ASSIGN, turns)

    def clocks(self, connection: Connection, queue: str) -> dict[int, TurnClock]:
        return read_clocks(connection, queue)

    def advance(self, connection: Connection, clocks: Mapping[tuple[str, int], TurnClock]) -> None:
        connection.executemany(_ADVANCE, [(*of, *clock) for of, clock in clocks.items()])
