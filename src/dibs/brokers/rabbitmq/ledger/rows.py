"""An account in the form in which the index keeps it: the columns of its job, and what those have no room for."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import Ended
from dibs.brokers.rabbitmq.ledger.history import CANCELLED, DELAYED, DONE, READY, Account, Beginning

#: The columns of `dibs_jobs` that an index fills besides the id, in the order of `to_columns`.
COLUMNS = (
    "state", "queue", "priority", "due", "expires", "attempt", "crashes", "enqueued", "keep", "private", "started",
    "ended", "worker", "task", "content_type", "headers", "error", "reason", "death_error", "note", "result", "body",
)  # fmt: skip
_ATTRIBUTES = tuple("is_private" if name == "private" else name for name in COLUMNS)
_all_but_state = attrgetter(*(name for name in _ATTRIBUTES if name != "state"))


class Beside(msgspec.Struct, frozen=True, array_like=True):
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


_ENCODER = msgspec.msgpack.Encoder()
DECODER = msgspec.msgpack.Decoder(Beside)


def from_columns(job_id: str, values: Sequence[Any], seq: int | None) -> Account:
    account = Account(job_id)
    for name, value in zip(_ATTRIBUTES, values, strict=True):
        setattr(account, name, value)
    account.indexed_headers = None if seq is None else account.headers
    if account.state == DELAYED:
        account.state = READY
    account.seq = seq
    return account


def to_columns(a: Account, now: int) -> tuple[str | int | bytes | None, ...]:
    state = DELAYED if a.state == READY and a.due is not None and a.due > now else a.state
    return (state, *_all_but_state(a))


def add_beside(account: Account, beside: Beside) -> None:
    account.has_beside = True
    account.replayed, account.dropped = beside.replayed, beside.dropped
    account.retry, account.ends = beside.retry, list(beside.ends)
    account.progress, account.log = beside.progress, beside.log
    account.begun, account.had_begun = list(beside.begun), bool(beside.begun)
    account.was_interrupted = beside.was_interrupted


def to_beside(account: Account, *, is_gone: bool) -> bytes:
    columns = None
    if is_gone:
        columns = to_columns(account, 2**62)
        if account.state in {DONE, CANCELLED}:  # for good, so only its times are of use
            account.body, account.result, account.error, account.death_error = b"", None, None, None
            account.headers = None
            columns = to_columns(account, 2**62)
    return _ENCODER.encode(
        Beside(
            account.replayed,
            account.dropped,
            account.retry,
            account.ends,
            account.progress,
            account.log,
            columns,
            account.begun,
            account.was_interrupted,
        )
    )
