"""The statements of `dibs_order`, which lists the unfinished jobs of each ordered key. A retry changes a job's `seq`.

All of them are parked as usual. A claim that meets one that is not the first moves it to the key's line `BEHIND`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from dibs.brokers.sql.gate.lines import BEHIND, FAIR
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import PENDING, STALLED

#: An older version ends a job without its row here. The plus signs rule out the indexes of the states.
_IS_UNFINISHED = f"id = job AND +state < 3 AND ifnull(+due, 0) NOT IN ({PENDING}, {STALLED})"
# Served by the primary key. SQLite uses a free `seq` again, so it can be lower than the key's last position.
_JOIN = """
INSERT OR IGNORE INTO dibs_order (limit_key, position, job)
VALUES (?1, max(?2, ifnull((SELECT max(position) + 1 FROM dibs_order WHERE limit_key = ?1), 0)), ?3)
"""
_JOIN_LATE = (
    "INSERT OR IGNORE INTO dibs_order (limit_key, position, job) SELECT ?, seq, id FROM dibs_jobs WHERE seq = ?"
)
# Served by dibs_order_of.
_LEAVE = "DELETE FROM dibs_order WHERE job IN (SELECT value FROM json_each(?)) RETURNING limit_key"
# Served by the primary keys and the index of the ids.
FIRSTS = f"""
SELECT wanted.value, seq, dibs_jobs.id,
       EXISTS (SELECT 1 FROM dibs_waiting WHERE place = seq AND +line = '{BEHIND}' || wanted.value)
FROM json_each(?) AS wanted CROSS JOIN dibs_jobs ON seq = (
    SELECT seq FROM dibs_order CROSS JOIN dibs_jobs ON {_IS_UNFINISHED}
    WHERE limit_key = wanted.value ORDER BY position LIMIT 1)
"""  # noqa: S608 -- of constants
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
# Served by dibs_order_of.
_ENDED = f"""
SELECT job, NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE {_IS_UNFINISHED})
FROM dibs_order WHERE job > ? ORDER BY job LIMIT ?
"""  # noqa: S608


class First(NamedTuple):
    """The oldest unfinished job of a key."""

    seq: int
    id: str
    #: It is still in the key's line `BEHIND`.
    is_held_back: bool


class OrderTable:
    """As `GateTable`."""

    def join(self, connection: Connection, jobs: Sequence[tuple[str, int, str]]) -> None:
        """Append jobs, each given as its key, `seq` and id. A job that is listed keeps its place."""
        connection.executemany(_JOIN, jobs)

    def join_late(self, connection: Connection, jobs: Sequence[tuple[str, int]]) -> None:
        """Do as `join` for jobs that may have been parked without an order. Their `seq` is their place."""
        connection.executemany(_JOIN_LATE, jobs)

    def leave(self, connection: Connection, ids: Collection[str]) -> set[str]:
        """Remove these jobs, and return their keys. The caller then calls `release_firsts`."""
        return {key for (key,) in connection.execute(_LEAVE, (json.dumps(list(ids)),)).fetchall()}

    def firsts(self, connection: Connection, keys: Collection[str]) -> dict[str, First]:
        """Return the first job of each of these keys that has one."""
        return firsts(connection, keys)

    def release_firsts(self, connection: Connection, keys: Collection[str]) -> list[str]:
        """Move the first jobs of these keys from `BEHIND` to the due jobs, and return the queue of each.

        It follows each end, and each move to `BEHIND`. Of two calls for a key, one must see the other's changes.
        """
        seqs = [first.seq for first in self.firsts(connection, keys).values() if first.is_held_back]
        return [queue for (queue,) in connection.execute(_RELEASE, (json.dumps(seqs),)).fetchall()] if seqs else []

    def release_all(self, connection: Connection, queue: str, keys: Collection[str], most: int) -> None:
        """Move at most `most` jobs of these keys from `BEHIND` to the due jobs."""
        connection.execute(_RELEASE_ALL, (queue, json.dumps(list(keys)), most))

    def held_back(self, connection: Connection, queue: str, after: str, most: int) -> list[str]:
        """Return the first `most` keys after `after` that have a line `BEHIND`, in order."""
        return [key for (key,) in connection.execute(_HELD_BACK, (queue, after, most))]


def firsts(connection: Connection, keys: Collection[str]) -> dict[str, First]:
    """Return the first job of each of these keys that has one."""
    return {key: First(*job) for key, *job in connection.execute(FIRSTS, (json.dumps(list(keys)),))}


def find_ended(connection: Connection, after: str, most: int) -> tuple[list[str], str]:
    """Check `most` listed ids after `after`. Return those that an older version ended, and where to continue."""
    found = connection.execute(_ENDED, (after, most)).fetchall()
    return [job_id for job_id, has_ended in found if has_ended], found[-1][0] if len(found) == most else ""
