"""An account in the form in which the index keeps it: the columns of its job, and what those have no room for."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Ended, Merged
from dibs.brokers.rabbitmq.ledger.history import CANCELLED, DELAYED, DONE, READY, Beginning, JobHistory
from dibs.brokers.tables.queries import PARKED, PENDING

#: The columns of `dibs_jobs` that an index fills besides the id, in the order of `to_columns`.
COLUMNS = (
    "state", "queue", "priority", "due", "expires", "attempt", "crashes", "enqueued", "keep", "private", "started",
    "ended", "worker", "task", "content_type", "headers", "error", "reason", "death_error", "note", "result", "body",
)  # fmt: skip
_ATTRIBUTES = tuple("is_private" if name == "private" else name for name in COLUMNS)
_all_but_state = attrgetter(*(name for name in _ATTRIBUTES if name != "state"))
_DUE = COLUMNS.index("due")


class ExtraFields(msgspec.Struct, frozen=True, array_like=True):
    """What is known of a job beside its columns."""

    replayed: int = 0
    dropped: int = 0
    retry: Ended | None = None
    ends: list[Ended] = []
    progress: tuple[int, bytes] | None = None
    log: tuple[int, list[str]] | None = None
    #: Its columns, where it is told no more.
    columns: tuple[Any, ...] | None = None
    begun: list[Beginning] = []
    was_interrupted: bool = False
    merge: Merged | None = None
    awaiting: Awaiting | None = None


_ENCODER = msgspec.msgpack.Encoder()
DECODER = msgspec.msgpack.Decoder(ExtraFields)


def from_columns(job_id: str, values: Sequence[Any], seq: int | None) -> JobHistory:
    job = JobHistory(job_id)
    for name, value in zip(_ATTRIBUTES, values, strict=True):
        setattr(job, name, value)
    job.indexed_headers = None if seq is None else job.headers
    if job.state == DELAYED:
        job.state = READY
        if job.due == PENDING:
            job.due = None  # the release brings it
        elif job.due is not None and job.due >= PARKED:
            job.due = job.due - PARKED or None
    job.seq = seq
    return job


def to_columns(a: JobHistory, now: int) -> tuple[str | int | bytes | None, ...]:
    if a.state == READY and (a.is_gated or a.is_pending):  # parked, as in the SQLite broker
        row = [DELAYED, *_all_but_state(a)]
        row[_DUE] = PENDING if a.is_pending else PARKED + (a.due or 0)
        return tuple(row)
    state = DELAYED if a.state == READY and a.due is not None and a.due > now else a.state
    return (state, *_all_but_state(a))


def add_beside(job: JobHistory, beside: ExtraFields) -> None:
    job.has_beside = True
    job.replayed, job.dropped = beside.replayed, beside.dropped
    job.retry, job.ends = beside.retry, list(beside.ends)
    job.progress, job.log = beside.progress, beside.log
    job.begun, job.had_begun = list(beside.begun), bool(beside.begun)
    job.merge, job.awaiting = beside.merge, beside.awaiting
    job.was_interrupted = beside.was_interrupted


def to_beside(job: JobHistory, *, is_gone: bool) -> bytes:
    columns = None
    if is_gone:
        columns = to_columns(job, 2**62)
        if job.state in {DONE, CANCELLED}:  # for good, so only its times are of use
            job.body, job.result, job.error, job.death_error = b"", None, None, None
            job.headers = job.awaiting = None
            job.merge = job.merge and msgspec.structs.replace(job.merge, call=None)
            columns = to_columns(job, 2**62)
    return _ENCODER.encode(
        ExtraFields(
            job.replayed,
            job.dropped,
            job.retry,
            job.ends,
            job.progress,
            job.log,
            columns,
            job.begun,
            job.was_interrupted,
            job.merge,
            job.awaiting,
        )
    )
