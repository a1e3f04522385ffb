"""The statements of strict order for SQLite."""

import json
from collections.abc import Collection, Mapping, Sequence

from dibs.brokers.sql.gate.lines import BEHIND, FAIR
from dibs.brokers.sql.gate.order_table import First, OrderTable, firsts
from dibs.brokers.tables.connection import Connection

# Served by the primary key. SQLite uses a free `seq` again, so it can be lower than the key's last position.
_JOIN = """
INSERT OR IGNORE INTO dibs_order (limit_key, position, job)
VALUES (?1, max(?2, ifnull((SELECT max(position) + 1 FROM dibs_order WHERE limit_key = ?1), 0)), ?3)
"""
_JOIN_LATE = (
    "INSERT OR IGNORE INTO dibs_order (limit_key, position, job) SELECT ?, seq, id FROM dibs_jobs WHERE seq = ?"
)
# Served by dibs_order_of.
_PLACE = "UPDATE dibs_order SET position = ?2 WHERE job = ?1"
_LEAVE = "DELETE FROM dibs_order WHERE job IN (SELECT value FROM json_each(?)) RETURNING limit_key"
# Served by the primary key.
_TO_DUE_LINE = f"UPDATE dibs_waiting SET line = iif(turn NOTNULL, '{FAIR}', '')"  # noqa: S608
_RELEASE = f"{_TO_DUE_LINE} WHERE place IN (SELECT value FROM json_each(?)) RETURNING of_queue"  # noqa: S608
# Served by dibs_waiting_line, with one lookup per key.
_RELEASE_ALL = f"""
{_TO_DUE_LINE} WHERE of_queue = ?1 AND place IN (
    SELECT place FROM dibs_waiting
    WHERE of_queue = ?1 AND line IN (SELECT '{BEHIND}' || value FROM json_each(?2)) LIMIT ?3)
"""  # noqa: S608
_NEXT_LINE = f"SELECT min(line) FROM dibs_waiting WHERE of_queue = ?1 AND line > {{}} AND line < '{FAIR}'"  # noqa: S608
_HELD_BACK = f"""
WITH RECURSIVE found (name) AS (
    {_NEXT_LINE.format(f"'{BEHIND}' || ?2")} UNION ALL
    SELECT ({_NEXT_LINE.format("name")}) FROM found WHERE name NOTNULL LIMIT ?3)
SELECT substr(name, 2) FROM found WHERE name NOTNULL
"""  # noqa: S608


class SqliteOrderTable(OrderTable):
    def join(self, connection: Connection, jobs: Sequence[tuple[str, int, str]]) -> None:
        connection.executemany(_JOIN, jobs)

    def join_late(self, connection: Connection, jobs: Sequence[tuple[str, int]]) -> None:
        connection.executemany(_JOIN_LATE, jobs)

    def place(self, connection: Connection, positions: Mapping[str, int]) -> None:
        connection.executemany(_PLACE, positions.items())

    def leave(self, connection: Connection, ids: Collection[str]) -> set[str]:
        return {key for (key,) in connection.execute(_LEAVE, (json.dumps(list(ids)),)).fetchall()}

    def firsts(self, connection: Connection, keys: Collection[str]) -> dict[str, First]:
        return firsts(connection, keys)

    def release_firsts(self, connection: Connection, keys: Collection[str]) -> list[str]:
        seqs = [first.seq for first in self.firsts(connection, keys).values() if first.is_held_back]
        return [queue for (queue,) in connection.execute(_RELEASE, (json.dumps(seqs),)).fetchall()] if seqs else []

    def release_all(self, connection: Connection, queue: str, keys: Collection[str], most: int) -> None:
        connection.execute(_RELEASE_ALL, (queue, json.dumps(list(keys)), most))

    def held_back(self, connection: Connection, queue: str, after: str, most: int) -> list[str]:
        return [key for (key,) in connection.execute(_HELD_BACK, (queue, after, most))]
