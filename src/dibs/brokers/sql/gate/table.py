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
from dibs.brokers.sql.gate.lines import BEHIND, FAIR, has_turns, key_of
from dibs.brokers.sql.gate.order_table import OrderTable
from dibs.brokers.sql.gate.pace_table import PaceTable
from dibs.brokers.sql.gate.turn_table import TurnTable, Value
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.occupied import queues_in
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
# Served by the index of the ids, the primary key of the bodies, and dibs_tags_of.
_CONTENT = "body, content_type, properties, private"
_TAKE_CONTENT = f"""
UPDATE dibs_jobs SET ({_CONTENT}) = (SELECT {_CONTENT} FROM dibs_jobs WHERE id = ?2), headers = ?3 WHERE id = ?1
"""  # noqa: S608
_DROP_PARTS = "DELETE FROM dibs_bodies WHERE job = ?", "DELETE FROM dibs_tags WHERE job = ?"
_TAKE_PARTS = (
    "INSERT INTO dibs_bodies (job, body) SELECT ?, body FROM dibs_bodies WHERE job = ?",
    "INSERT INTO dibs_tags (job, name, text) SELECT ?, name, text FROM dibs_tags WHERE job = ? ORDER BY number",
)
# Served by the primary keys.
_PARK = "UPDATE dibs_jobs SET state = 1, due = ?, priority = ?, expires = ? WHERE seq = ?"
_SET_KEYS = f"""UPDATE dibs_jobs SET headers = json_set(headers, '$."{KEYS}"', json(?)) WHERE seq = ?"""  # noqa: S608
_UNINDEX = "DELETE FROM dibs_waiting WHERE place IN (SELECT value FROM json_each(?))"
_INDEX = """
INSERT OR REPLACE INTO dibs_waiting (place, of_queue, rank, unique_key, not_before, deadline, line, fair, turn)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)
"""
# Served by dibs_waiting_line.
_BLOCKED_QUEUES = f"""
SELECT name FROM {queues_in("dibs_waiting", "of_queue")}
WHERE EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = name AND line > '')
"""  # noqa: S608 -- of constants

#: The header is NULL for a stale row.
_WITH_JOB = f"LEFT JOIN dibs_jobs ON seq = place AND (queue = of_queue OR instr(headers, unique_key)) AND {IS_PARKED}"
_IS_ACTIVE = "NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)"
# Served by dibs_waiting_line, with one lookup per line.
_FIRST = "SELECT place FROM dibs_waiting WHERE of_queue = ?1 AND line {} ORDER BY line, rank DESC, place LIMIT 1"
_HEADS = f"""
WITH RECURSIVE heads AS (
    SELECT rank, place, line, of_queue, unique_key FROM dibs_waiting
    WHERE of_queue = ?1 AND place = ifnull(({_FIRST.format("= ''")}), ({_FIRST.format(f">= '{FAIR}'")}))
    AND {_IS_ACTIVE}
    UNION ALL
    SELECT next.rank, next.place, next.line, next.of_queue, next.unique_key
    FROM heads CROSS JOIN dibs_waiting AS next
    ON next.of_queue = ?1 AND next.place = ({_FIRST.format(f"> max(heads.line, '{BEHIND}' || char(0x10ffff))")}))
SELECT line, -rank, 0, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM heads {_WITH_JOB}
"""  # noqa: S608
_PAGE = f"""
SELECT -rank, 0, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM dibs_waiting {_WITH_JOB}
WHERE of_queue = ? AND line = ? ORDER BY rank DESC, place LIMIT ? OFFSET ?
"""  # noqa: S608
# Served by dibs_waiting_turn.
_PAGE_OF_TURNS = f"""
SELECT -rank, turn, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM dibs_waiting {_WITH_JOB}
WHERE of_queue = ? AND line = ? AND turn NOTNULL ORDER BY rank DESC, turn, place LIMIT ? OFFSET ?
"""  # noqa: S608
_HELD = f"SELECT {HEADER} FROM {HOLDERS}"  # noqa: S608
# Served by dibs_waiting_due and dibs_waiting_deadline.
_NOT_DUE = "dibs_waiting INDEXED BY dibs_waiting_due WHERE of_queue = ?1 AND line IS NULL"
_TIMES = f"""
SELECT (SELECT min(not_before) FROM {_NOT_DUE}),
       (SELECT min(deadline) + 1 FROM dibs_waiting WHERE of_queue = ?1 AND deadline NOTNULL),
       EXISTS (SELECT 1 FROM dibs_timers WHERE of_queue = ?1),
       EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = ?1 AND line > '{BEHIND}' AND line < '{FAIR}')
WHERE {_IS_ACTIVE}
"""  # noqa: S608
_PROMOTE = f"""
UPDATE dibs_waiting SET line = ''
WHERE place IN (SELECT place FROM {_NOT_DUE} AND not_before <= ?2 ORDER BY not_before LIMIT ?3)
RETURNING not_before, place, of_queue, rank, fair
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
#: A job in a line: its negative priority, turn or 0, `seq`, whether this is not its own queue, and header.
InLine = tuple[int, int, int, int, Header]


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
    #: The `seq` of the call whose content it has, or 0. An engine stores it if it can merge calls out of their order.
    last_call: int = 0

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
    fair: str | None = None
    #: A fair job gets it when it becomes due.
    turn: int | None = None


class Times(NamedTuple):
    """What the parked jobs of a queue wait for."""

    #: When the next one becomes due, and when the next one expires.
    due: int | None = None
    expiry: int | None = None
    #: The queue has timers of resting lines.
    has_timers: bool = False
    #: It has lines `BEHIND`.
    has_held_back: bool = False


class Locked(NamedTuple):
    """The result of `GateTable.lock_keys`."""

    #: The keys that another claim has locked.
    busy: set[str]
    holders: list[Header]


class GateTable:
    """The caller of a method that writes holds a write transaction. Queue names include the namespace."""

    paces = PaceTable()
    order = OrderTable()
    turns = TurnTable()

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

    def take_content(self, connection: Connection, taken: Sequence[tuple[GatedJob, str]]) -> None:
        """Store each job's `headers`, and copy the body and the tags of the call or job with this id."""
        connection.executemany(_TAKE_CONTENT, [(job.id, call, job.headers.decode()) for job, call in taken])
        for drop, take in zip(_DROP_PARTS, _TAKE_PARTS, strict=True):
            connection.executemany(drop, [(job.id,) for job, _ in taken])
            connection.executemany(take, [(job.id, call) for job, call in taken])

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

    def times(self, connection: Connection, queue: str) -> Times:
        """Return what the parked jobs wait for. In a paused queue they wait for nothing."""
        return Times(*connection.execute(_TIMES, (queue,)).fetchone() or ())

    def lines(self, connection: Connection, queue: str, wanted: int) -> list[tuple[str, Iterator[InLine]]]:
        """Return the lines that each claim reads, with their jobs, best first. A line may come in several parts."""
        heads = connection.execute(_HEADS, (queue,)).fetchall()
        return [(head[0], _follow(connection, queue, head[0], wanted, head[1:])) for head in heads]

    def woken_lines(
        self, connection: Connection, queue: str, now: int, most: int
    ) -> list[tuple[str, Iterator[InLine]]]:
        """Do as `lines` for those of `PaceTable.woken`. A line without jobs is included."""
        return [
            (line, _follow(connection, queue, line, 1)) for line in self.paces.woken(connection, queue, now, most)
        ]

    def numbers(self, connection: Connection, prefix: str) -> numbers.Numbers:
        """See `numbers.read`."""
        return numbers.read(connection, prefix)

    def holders(self, connection: Connection) -> list[Header]:
        """Return the headers of the jobs that hold their keys."""
        return [header for (header,) in connection.execute(_HELD)]

    def promote(self, connection: Connection, queue: str, now: int, most: int) -> list[tuple[int, Value]]:
        """Put at most `most` jobs that have become due in the line "". Return the fair ones' rows, earliest first."""
        promoted = sorted(row for row in connection.execute(_PROMOTE, (queue, now, most)).fetchall() if row[-1])
        return [(seq, Value(*value)) for _, seq, *value in promoted]

    def find_expired(self, connection: Connection, queue: str, now: int, most: int) -> list[int]:
        """Return at most `most` expired jobs, which the caller must hold."""
        expired = connection.execute(_EXPIRED, (queue, now, most)).fetchall()
        unindex(connection, [seq for seq, _ in expired])
        return [seq for seq, is_parked in expired if is_parked]

    def lock_keys(self, connection: Connection, keys: Collection[str]) -> Locked | None:  # noqa: ARG002
        """Keep other claims from these keys until the commit, without waiting. None: there are no other claims."""
        return None

    def move(self, connection: Connection, lines: Mapping[str, Sequence[int]]) -> None:
        """Put jobs in these lines."""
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


def _follow(
    connection: Connection, queue: str, line: str, wanted: int, oldest: InLine | None = None
) -> Iterator[InLine]:
    """Yield the jobs of a line, in growing pages. A key's line usually has room for few."""
    statement = _PAGE_OF_TURNS if has_turns(line) else _PAGE
    offset, size = 0, 1 if key_of(line) else wanted
    if oldest is not None and statement is _PAGE:
        offset = 1
        yield oldest
    while page := connection.execute(statement, (queue, line, size, offset)).fetchall():
        yield from page
        offset = size = offset + size
