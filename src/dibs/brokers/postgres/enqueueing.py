"""New jobs as the one JSON parameter of the server's functions, and the answer of `FUNCTION`. No I/O.

    check(connection.execute(ENQUEUE, (encode(jobs, skew=0), "30s", "1s")).fetchone()[0], jobs, location)

A job is an array of the values `_COLUMNS`. A plain job omits those that have their defaults.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any

import msgspec

from dibs.brokers.postgres.libpq.binding import storable
from dibs.brokers.postgres.versions import ADMITTED
from dibs.brokers.sql import rows
from dibs.brokers.sql.gate.parking import gated_ids
from dibs.brokers.sql.rows import shift
from dibs.brokers.tables.states import PARKED
from dibs.errors import MessageTooLarge, UsageError
from dibs.model.keys import read_keys
from dibs.model.message import Message, new_id, now_ms
from dibs.model.selection import visible_tags
lazy from dibs.brokers.postgres import new_flows

FUNCTION = "dibs_enqueue_batch"
#: Follows a call, and takes the lock timeouts of the commit and of the call. They differ because a commit that
#: notifies waits for all other such commits of the server.
WITH_TIMEOUTS = f"set_config('lock_timeout', ?, true) FROM set_config('lock_timeout', ?, true) WHERE {ADMITTED}"
ENQUEUE = f"SELECT {FUNCTION}(?), {WITH_TIMEOUTS}"

#: The server refuses a `jsonb` value of 256 MiB.
_MOST_BYTES = 200 * 1024 * 1024
_COLUMNS = (
    *rows.OWN,
    *rows.SHARED,
    *("state", "due", "expires", "unknown_since", "attempt", "crashes", "suspect", "private", "headers"),
    *("properties", "error", "started", "ended", "worker", "reason", "death_error"),
)
_values = attrgetter(*_COLUMNS)

_Job = tuple[Any, ...]


class _Batch(msgspec.Struct, omit_defaults=True):
    jobs: Sequence[_Job]
    #: Sorted ids that another transaction may be inserting in another order.
    reserved: list[str] = []
    #: The indexes of the jobs that a worker must still admit to the gate.
    gated: list[int] = []
    #: Those of them that are ordered, each with its key.
    ordered: list[tuple[int, str]] = []
    installation: str | None = None
    queues: list[str] = []
    bodies: list[tuple[str, bytes]] = []
    tags: list[tuple[str, str, bytes]] = []
    wake: list[str] = []
    #: See `new_flows.rows_of`.
    flows: dict[str, list[Any]] = {}


class _Answer(msgspec.Struct):
    is_elsewhere: bool = False
    taken: list[str] = []


def is_one_statement(jobs: rows.NewJobs) -> bool:
    """Tell whether `ENQUEUE` does all that `Transaction.enqueue` would do for these jobs."""
    return jobs.size < _MOST_BYTES // 4 and bool(jobs.fast_rows or not gated_ids(jobs.messages))


def encode(
    jobs: rows.NewJobs,
    *,
    skew: int,
    installation: str | None = None,
    queues: Collection[str] = (),
    notify: bool = True,
) -> str:
    """Return the parameter of `ENQUEUE`, in ASCII. Unique calls are stored unmerged.

    Args:
        jobs: to store.
        skew: the server's time minus this machine's, in ms.
        installation: the database must have this id.
        queues: to create if they are missing. That waits for other transactions which create them.
        notify: wake idle workers.

    Raises:
        MessageTooLarge: the jobs do not fit into one statement.
    """
    if jobs.fast_rows:
        batch = _to_batch(fast_values(jobs.fast_rows, skew))
    else:
        gated = set(gated_ids(jobs.messages))
        new = [shift(row, skew) for row in jobs.rows]
        batch = _to_batch([_values(_parked(row) if row.id in gated else row) for row in new])
        batch.gated = [index for index, row in enumerate(new) if row.id in gated]
        batch.ordered = [
            (index, keys.limit_key)
            for index in batch.gated
            if (keys := read_keys(jobs.messages[index].headers)) and keys.is_ordered
        ]
        batch.bodies = [(each.id, each.body) for each in jobs.messages if rows.is_apart(each)]
        batch.tags = _tag_values(jobs.messages)
        if jobs.members:
            batch.flows = new_flows.rows_of(jobs.members, jobs.prefix, now_ms() + skew)
    batch.installation, batch.queues = installation, sorted(queues)
    batch.wake = list(jobs.queues) if notify else []
    if len(text := _to_text(batch)) > _MOST_BYTES:
        raise MessageTooLarge(
            f"These {len(jobs.messages)} jobs take {len(text)} bytes; one call in a transaction accepts "
            f"{_MOST_BYTES}. Nothing was stored. Enqueue them in several calls."
        )
    return text


def check(answer: str, jobs: rows.NewJobs, location: str) -> None:
    """Raise the error that an answer of `ENQUEUE` reports."""
    if answer == "{}":
        return
    refusal = msgspec.json.decode(answer, type=_Answer)
    if refusal.is_elsewhere:
        raise UsageError(
            f"The connection leads to another database than {location}, where the app's workers look for jobs. "
            "Nothing was stored. Pass a connection to that database, or change the app's URL."
        )
    raise jobs.refuse_ids(refusal.taken, location)


def fast_values(fast_rows: Iterable[rows.Alike], skew: int) -> list[_Job]:
    """Return the values of plain jobs, with the server's times."""
    jobs: list[_Job] = []
    for shared, own in fast_rows:
        times = [time and time + skew for time in own[1::3]] if skew else own[1::3]
        jobs += zip(own[0::3], times, own[2::3], *map(repeat, shared), strict=False)
    return jobs


def row_values(new: Iterable[rows.JobRow], skew: int) -> list[_Job]:
    """Return the values of any jobs, with the server's times."""
    return [_values(shift(row, skew)) for row in new]


def batches(jobs: Sequence[_Job]) -> Iterator[str]:
    """Yield the parameters of `dibs_insert` for these values. Usually one is enough."""
    if len(text := _to_text(_to_batch(jobs))) <= _MOST_BYTES or len(jobs) == 1:
        yield text
        return
    del text
    yield from batches(jobs[: len(jobs) // 2])
    yield from batches(jobs[len(jobs) // 2 :])


def ids_to_reserve(ids: Sequence[str], times: Sequence[int | None]) -> list[str]:
    """Return the sorted ids that a caller chose, or none if inserting the jobs in their order cannot deadlock."""
    # An id that dibs made begins with the job's time. No other transaction can have it.
    made = {time: new_id(time)[:15] if time and time > 0 else None for time in set(times)}
    chosen = [job_id for job_id, time in zip(ids, times, strict=True) if job_id[:15] != made[time]]
    ordered = sorted(chosen)
    return [] if chosen == ordered else ordered


def encode_tags(messages: Iterable[Message]) -> str | None:
    """Return the rows of `dibs_tags` as JSON, or None if there are none."""
    values = _tag_values(messages)
    return _to_text(values) if values else None


def _tag_values(messages: Iterable[Message]) -> list[tuple[str, str, bytes]]:
    values = []
    for _, alike in groupby(messages, attrgetter("headers", "is_private")):  # as the members of a flow are
        first, *others = alike
        if own := first.headers and [(name, text.encode()) for name, text in visible_tags(first).items()]:
            values += [(each.id, *tag) for each in (first, *others) for tag in own]
    return values


def _parked(row: rows.JobRow) -> rows.JobRow:
    return msgspec.structs.replace(row, state=PARKED, due=max(0, row.due or 0))


def _to_batch(jobs: Sequence[_Job]) -> _Batch:
    if len(jobs) == 1:
        return _Batch(jobs)
    return _Batch(jobs, reserved=ids_to_reserve([job[0] for job in jobs], [job[1] for job in jobs]))


def _to_text(batch: object) -> str:
    try:
        data = msgspec.json.encode(batch)
    except UnicodeEncodeError:
        data = None
    if data is not None and data.isascii() and b"\\u0000" not in data:
        return data.decode()
    return json.dumps(_escape(msgspec.to_builtins(batch)), separators=(",", ":"))


def _escape(value: Any) -> Any:
    """Replace NUL and lone surrogates, which the server refuses, as in any other parameter."""
    if isinstance(value, str):
        return storable(value).decode()
    if isinstance(value, dict):
        return {name: _escape(inner) for name, inner in value.items()}
    return list(map(_escape, value)) if isinstance(value, list | tuple) else value
