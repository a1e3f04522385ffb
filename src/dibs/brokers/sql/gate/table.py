"""The gate's statements. `parking.py` and `choosing.py` have the rules, and decide what to write.

They assume one writer at a time: an engine that differs overrides the methods of `GateTable`.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import starmap
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.sql import rows
from dibs.brokers.sql.gate import numbers
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import DUE, IS_PARKED, PARKED, STALLED
from dibs.model.keys import KEYS, Keys, read_keys

#: A job's header with the keys, for `decode_keys`.
HEADER = f"""CAST(iif(json_valid(headers), json_extract(headers, '$."{KEYS}"'), NULL) AS BLOB)"""
#: The jobs that hold their keys. Lower receipts belong to `dibs move`, and an expired job is only being buried.
#: Served by dibs_running.
HOLDERS = f"""
dibs_jobs WHERE state = 2 AND receipt >= {1 << 40} AND headers NOTNULL AND coalesce(expires >= started, TRUE)
"""

# A plus sign hides a result column's type from the converters of the connection of `enqueue_in`.
_JOB = f"+seq, +id, +queue, {DUE}, +priority, +expires, +attempt, +crashes, +task, {HEADER}, CAST(headers AS BLOB)"
# Served by the index of the ids.
_FIND = f"""
SELECT {_JOB} FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?)) AND +state < 2 AND headers NOTNULL
"""  # noqa: S608 -- of constants
# Served by dibs_waiting_unique.
_WAITING = f"""
SELECT {_JOB} FROM dibs_jobs
WHERE seq IN (SELECT place FROM dibs_waiting WHERE unique_key IN (SELECT value FROM json_each(?))) AND +{IS_PARKED}
"""  # noqa: S608
_RUNNING = f"SELECT {_JOB} FROM {HOLDERS} AND id NOT IN (SELECT job FROM dibs_cancels)"  # noqa: S608
_DROP_CALL = "DELETE FROM dibs_jobs WHERE id = ?"
# Served by the primary keys.
_PARK = "UPDATE dibs_jobs SET state = 1, due = ?, priority = ?, expires = ? WHERE seq = ?"
_SET_KEYS = f"""UPDATE dibs_jobs SET headers = json_set(headers, '$."{KEYS}"', json(?)) WHERE seq = ?"""  # noqa: S608
_UNINDEX = "DELETE FROM dibs_waiting WHERE place IN (SELECT value FROM json_each(?))"
_INDEX = """
INSERT OR REPLACE INTO dibs_waiting (place, of_queue, rank, unique_key, not_before, deadline, line)
VALUES (?, ?, ?, ?, ?, ?, ?)
"""
# Served by dibs_waiting_line.
_BLOCKED_QUEUES = """
SELECT name FROM dibs_queues WHERE EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = name AND line > '')
"""

#: The header is NULL for a stale row.
_WITH_JOB = f"LEFT JOIN dibs_jobs ON seq = place AND (queue = of_queue OR instr(headers, unique_key)) AND {IS_PARKED}"
_IS_ACTIVE = "NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)"
# Served by dibs_waiting_line, with one lookup per line.
_FIRST = "SELECT place FROM dibs_waiting WHERE of_queue = ?1 AND line {} ORDER BY line, rank DESC, place LIMIT 1"
_HEADS = f"""
WITH RECURSIVE heads AS (
    SELECT rank, place, line, of_queue, unique_key FROM dibs_waiting
    WHERE of_queue = ?1 AND place = ({_FIRST.format(">= ''")}) AND {_IS_ACTIVE}
    UNION ALL
    SELECT next.rank, next.place, next.line, next.of_queue, next.unique_key
    FROM heads CROSS JOIN dibs_waiting AS next
    ON next.of_queue = ?1 AND next.place = ({_FIRST.format("> heads.line")}))
SELECT line, -rank, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM heads {_WITH_JOB}
"""  # noqa: S608
_PAGE = f"""
SELECT -rank, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM dibs_waiting {_WITH_JOB}
WHERE of_queue = ? AND line = ? ORDER BY rank DESC, place LIMIT ? OFFSET ?
"""  # noqa: S608
_HELD = f"SELECT {HEADER} FROM {HOLDERS}"  # noqa: S608
# Served by dibs_waiting_due and dibs_waiting_deadline.
_NOT_DUE = "dibs_waiting INDEXED BY dibs_waiting_due WHERE of_queue = ?1 AND line IS NULL"
_TIMES = f"""
SELECT (SELECT min(not_before) FROM {_NOT_DUE}),
       (SELECT min(deadline) + 1 FROM dibs_waiting WHERE of_queue = ?1 AND deadline NOTNULL)
WHERE {_IS_ACTIVE}
"""  # noqa: S608
_PROMOTE = f"""
UPDATE dibs_waiting SET line = ''
WHERE place IN (SELECT place FROM {_NOT_DUE} AND not_before <= ?2 ORDER BY not_before LIMIT ?3)
"""  # noqa: S608
_EXPIRED = f"""
SELECT place, expires = deadline FROM dibs_waiting {_WITH_JOB} WHERE of_queue = ? AND deadline < ?
ORDER BY deadline LIMIT ?
"""  # noqa: S608
# Served by the primary keys.
_MOVE = "UPDATE dibs_waiting SET line = ? WHERE place IN (SELECT value FROM json_each(?))"
_HOLD = f"""
UPDATE dibs_jobs SET state = 2, receipt = ?, started = ?, queue = ?, due = {DUE}
WHERE seq IN (SELECT value FROM json_each(?)) RETURNING {rows.columns(rows.ClaimedRow)}
"""  # noqa: S608

#: The JSON of a job's keys. It is empty or None for a job that has none.
Header = bytes | str | None
#: A job in a line: its negative priority, its `seq`, whether this is not its own queue, and its header.
InLine = tuple[int, int, int, Header]


class GatedJob(msgspec.Struct, gc=False):
    """The columns that parking and merging need."""

    seq: int
    id: str
    #: With the namespace.
    queue: str
    due: int | None
    priority: int
    expires: int | None
    attempt: int
    crashes: int
    task: str | None
    keys: Keys
    #: JSON.
    headers: bytes

    @property
    def not_before(self) -> int:
        """The time that is added to `PARKED`."""
        return max(0, min(self.due or 0, STALLED - PARKED - 1))


class WaitingRow(NamedTuple):
    """A row of `dibs_waiting`."""

    place: int
    of_queue: str
    rank: int
    unique_key: str | None
    not_before: int
    deadline: int | None
    line: str | None


class Locked(NamedTuple):
    """The result of `GateTable.lock_keys`."""

    #: The keys that another claim has locked.
    busy: set[str]
    holders: list[Header]


class GateTable:
    """The caller of a method that writes holds a write transaction. Queue names include the namespace."""

    def find(self, connection: Connection, ids: Sequence[str]) -> Iterable[GatedJob]:
        """Return the gated jobs among these, which the transaction has made ready or delayed."""
        return to_jobs(connection.execute(_FIND, (json.dumps(ids),)).fetchall())

    def find_unmerged(self, connection: Connection, queues: Collection[str], most: int) -> list[GatedJob]:  # noqa: ARG002
        """Return at most `most` calls that were stored without merging. No other transaction gets the same ones."""
        return []

    def find_waiting(self, connection: Connection, unique: Collection[str]) -> Iterable[GatedJob]:
        """Return at least the parked jobs with these keys. Other merges of these keys wait for the commit."""
        return to_jobs(connection.execute(_WAITING, (json.dumps(list(unique)),)).fetchall())

    def find_running(self, connection: Connection, unique: Collection[str]) -> Iterable[GatedJob]:  # noqa: ARG002
        """Return at least the jobs that hold these keys and have no cancel request."""
        return to_jobs(connection.execute(_RUNNING).fetchall())

    def drop_calls(self, connection: Connection, ids: Sequence[str]) -> None:
        """Delete the rows of merged calls."""
        connection.executemany(_DROP_CALL, [(call_id,) for call_id in ids])

    def set_keys(self, connection: Connection, job: GatedJob) -> None:
        """Replace the keys in a job's headers."""
        connection.execute(_SET_KEYS, (msgspec.json.encode(job.keys).decode(), job.seq))

    def park(self, connection: Connection, jobs: Sequence[GatedJob], waiting: Sequence[WaitingRow]) -> None:
        """Store these jobs as parked, with their times and priorities, and replace their rows in `dibs_waiting`."""
        connection.executemany(_PARK, [(PARKED + job.not_before, job.priority, job.expires, job.seq) for job in jobs])
        unindex(connection, [job.seq for job in jobs])
        connection.executemany(_INDEX, waiting)

    def blocked_queues(self, connection: Connection) -> list[str]:
        """Return at least the queues whose workers must be woken when a key gets room."""
        return [name for (name,) in connection.execute(_BLOCKED_QUEUES)]

    def look(self, connection: Connection, queues: Collection[str], prefix: str, wanted: int) -> None:  # noqa: ARG002
        """Announce reads of these queues for a claim of about `wanted` jobs. An engine may answer them from now."""
        return

    def times(self, connection: Connection, queue: str) -> tuple[int | None, int | None]:
        """Return when the next parked job becomes due, and when the next one expires."""
        return connection.execute(_TIMES, (queue,)).fetchone() or (None, None)

    def lines(self, connection: Connection, queue: str, wanted: int) -> list[tuple[str, Iterator[InLine]]]:
        """Return the lines of due jobs, each with its jobs, best first. A line may come in several parts."""
        heads = connection.execute(_HEADS, (queue,)).fetchall()
        return [(head[0], _follow(connection, queue, head[0], head[1:], wanted)) for head in heads]

    def numbers(self, connection: Connection, prefix: str) -> tuple[dict[str, int], dict[str, int]]:
        """See `numbers.read`."""
        return numbers.read(connection, prefix)

    def holders(self, connection: Connection) -> list[Header]:
        """Return the headers of the jobs that hold their keys."""
        return [header for (header,) in connection.execute(_HELD)]

    def promote(self, connection: Connection, queue: str, now: int, most: int) -> None:
        """Put at most `most` jobs that have become due in the line ""."""
        connection.execute(_PROMOTE, (queue, now, most))

    def find_expired(self, connection: Connection, queue: str, now: int, most: int) -> list[int]:
        """Return at most `most` expired jobs, which the caller must hold."""
        expired = connection.execute(_EXPIRED, (queue, now, most)).fetchall()
        unindex(connection, [seq for seq, _ in expired])
        return [seq for seq, is_parked in expired if is_parked]

    def lock_keys(self, connection: Connection, keys: Collection[str]) -> Locked | None:  # noqa: ARG002
        """Keep other claims from these keys until the commit, without waiting. None: there are no other claims."""
        return None

    def move(self, connection: Connection, lines: Mapping[str, Sequence[int]]) -> None:
        """Put jobs in the lines of these keys."""
        connection.executemany(_MOVE, [(line, json.dumps(seqs)) for line, seqs in lines.items()])

    def remove_stale(self, connection: Connection, seqs: Sequence[int]) -> None:
        """Delete the rows in `dibs_waiting` of jobs that were not parked when their line was read."""
        unindex(connection, seqs)

    def hold(
        self, connection: Connection, seqs: Sequence[int], queue: str, receipt: int, now: int
    ) -> list[rows.ClaimedRow]:
        """Make these parked jobs running jobs of `queue`. Return those that no other transaction has taken."""
        unindex(connection, seqs)
        values = receipt, now, queue, msgspec.json.encode(seqs).decode()
        return list(starmap(rows.ClaimedRow, connection.execute(_HOLD, values).fetchall()))

    def make_durable(self, connection: Connection) -> None:  # noqa: ARG002
        """Keep a crash that the workers survive from undoing this transaction, whose jobs may be running."""
        return


@functools.lru_cache(4096)
def decode_keys(header: Header) -> Keys | None:
    """Return the keys in a value of `HEADER`."""
    try:
        return read_keys({KEYS: msgspec.json.decode(header)}) if header else None
    except (ValueError, RecursionError):
        return None


def to_jobs(found: Iterable[Any]) -> Iterator[GatedJob]:
    """Yield the gated jobs among rows that have the fields of `GatedJob`, with a header for the keys."""
    for row in found:
        job = GatedJob(*row)
        if keys := decode_keys(row[-2]):
            job.keys = keys
            yield job


def unindex(connection: Connection, seqs: Sequence[int]) -> None:
    """Remove jobs from `dibs_waiting`. The transaction must have changed or locked the jobs themselves."""
    connection.execute(_UNINDEX, (json.dumps(seqs),))


def _follow(connection: Connection, queue: str, line: str, head: InLine, wanted: int) -> Iterator[InLine]:
    """Yield the jobs of a line, in growing pages. A key's line usually has room for few."""
    yield head
    offset, size = 1, 1 if line else wanted
    while page := connection.execute(_PAGE, (queue, line, size, offset)).fetchall():
        yield from page
        offset = size = offset + size
