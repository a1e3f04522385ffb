"""Reads jobs by `seq`: first a few columns of many, then the messages of some. Begins no transaction."""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Collection, Iterable
from typing import NamedTuple

from dibs.brokers.sql import rows
from dibs.brokers.sql.gate.table import HEADER, Header
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import BODY_SIZE
from dibs.brokers.tables.states import DELAYED, DUE, PARKED, PENDING, READY, RUNNING
from dibs.model.message import Message

_WAITS = f"+state IN ({PARKED}, {READY}, {DELAYED})"
_IS_PENDING = f"+state = {PENDING}"
_OUTLINE = f"""
seq, queue, task, {_WAITS}, {_IS_PENDING}, coalesce(receipt, 0), {HEADER}, {BODY_SIZE} + coalesce(length(headers), 0)
"""
_GIVEN = "seq IN (SELECT value FROM json_each(?))"

# Served by the primary keys.
LAST_SEQ = "SELECT coalesce(max(seq), 0) FROM dibs_jobs"
NEXT = "SELECT seq FROM dibs_jobs WHERE seq > ? ORDER BY seq LIMIT ?"
_NEXT_PARKED = "SELECT place FROM dibs_waiting WHERE place > ? ORDER BY place LIMIT ?"
OUTLINES = f"SELECT {_OUTLINE} FROM dibs_jobs WHERE {_GIVEN} AND +state <= {RUNNING} ORDER BY seq"
WAITING = f"""
SELECT seq, queue, coalesce(receipt, 1) = 0, {rows.columns(rows.MessageRow, due=DUE)}
FROM dibs_jobs WHERE {_GIVEN} AND ({_WAITS} OR {_IS_PENDING}) ORDER BY seq
"""


class Outline(NamedTuple):
    """An unfinished job without its message."""

    seq: int
    #: Without the namespace.
    queue: str
    task: str | None
    #: It neither runs nor is pending.
    is_waiting: bool
    is_pending: bool
    receipt: int
    header: Header
    size_bytes: int


class WaitingJob(NamedTuple):
    """A job as it is stored. Two readings are equal unless it has changed."""

    seq: int
    queue: str
    is_paused: bool
    row: rows.MessageRow

    def to_message(self, prefix: str, skew: int) -> Message:
        """Return the message, with this machine's times."""
        return rows.to_message(rows.shift(self.row, -skew), self.queue.removeprefix(prefix))


def last_seq(connection: Connection) -> int:
    """Return a `seq` that no unfinished job exceeds."""
    return int(connection.execute(LAST_SEQ).fetchall()[0][0])


def next_seqs(connection: Connection, after: int, most: int, *, only_parked: bool) -> list[int]:
    """Return where the next jobs may be, in order. Fewer than `most` mean that there are no more."""
    return [seq for (seq,) in connection.execute(_NEXT_PARKED if only_parked else NEXT, (after, most)).fetchall()]


def outlines(connection: Connection, seqs: Collection[int], prefix: str) -> list[Outline]:
    """Return the unfinished jobs among these whose queues have this prefix, in order."""
    found = connection.execute(OUTLINES, (json.dumps(list(seqs)),)).fetchall() if seqs else []
    return [Outline(seq, queue.removeprefix(prefix), *row) for seq, queue, *row in found if queue.startswith(prefix)]


def waiting_jobs(connection: Connection, seqs: Iterable[int]) -> dict[str, WaitingJob]:
    """Return the waiting and pending jobs among these by id, in order."""
    found = connection.execute(WAITING, (json.dumps(list(seqs)),)).fetchall()
    jobs = [WaitingJob(seq, queue, bool(is_paused), rows.MessageRow(*row)) for seq, queue, is_paused, *row in found]
    return {job.row.id: job for job in jobs}
