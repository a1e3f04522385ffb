"""The statements of strict order for PostgreSQL. `functions/order.sql` explains the locks."""

from collections.abc import Collection, Mapping, Sequence

from dibs.brokers.postgres.tables.gate_snapshot import GateSnapshots
from dibs.brokers.sql.gate.order_table import First, OrderTable, firsts
from dibs.brokers.tables.connection import Connection

_JOIN = "SELECT dibs_join_order(?, ?, ?)"
_JOIN_LATE = "SELECT dibs_join_order_late(?, ?)"
# Served by the primary key.
_PLACE = """
UPDATE dibs_order SET position = (CAST(?2 AS bigint[]))[array_position(CAST(?1 AS text[]), job)]
WHERE job = ANY(CAST(?1 AS text[]))
"""
_LEAVE = "SELECT unnest(dibs_leave_order(?))"
_RELEASE_FIRSTS = "SELECT * FROM dibs_release(ARRAY(SELECT first_seq FROM dibs_firsts(?) WHERE is_held_back))"
_RELEASE_ALL = "SELECT dibs_release_all(?, ?, ?)"
_HELD_BACK = "SELECT * FROM dibs_held_back(?, ?, ?)"


class PostgresOrderTable(OrderTable):
    def __init__(self, snapshots: GateSnapshots) -> None:
        self._snapshots = snapshots

    def join(self, connection: Connection, jobs: Sequence[tuple[str, int, str]]) -> None:
        connection.execute(_JOIN, list(zip(*jobs, strict=True)))

    def join_late(self, connection: Connection, jobs: Sequence[tuple[str, int]]) -> None:
        connection.execute(_JOIN_LATE, list(zip(*jobs, strict=True)))

    def place(self, connection: Connection, positions: Mapping[str, int]) -> None:
        connection.execute(_PLACE, (list(positions), list(positions.values())))

    def leave(self, connection: Connection, ids: Collection[str]) -> set[str]:
        """See `OrderTable.leave`. It waits for other transactions that look for the next job of these keys."""
        return {key for (key,) in connection.execute(_LEAVE, (list(ids),))}

    def firsts(self, connection: Connection, keys: Collection[str]) -> dict[str, First]:
        return self._snapshots.read_ahead(connection, keys, firsts)

    def release_firsts(self, connection: Connection, keys: Collection[str]) -> list[str]:
        self._snapshots.discard()
        return [queue for (queue,) in connection.execute(_RELEASE_FIRSTS, (list(keys),))]

    def release_all(self, connection: Connection, queue: str, keys: Collection[str], most: int) -> None:
        self._snapshots.discard()
        connection.execute(_RELEASE_ALL, (queue, list(keys), most))

    def held_back(self, connection: Connection, queue: str, after: str, most: int) -> list[str]:
        return [key for (key,) in connection.execute(_HELD_BACK, (queue, after, most))]
