"""PostgreSQL's fast path for an enqueue of one job, or of many of one task. No I/O.

It calls the functions in `functions/enqueueing.sql`. They store the same rows and give the same answers as
`enqueueing.FUNCTION`, which takes all other sends.
"""

from collections.abc import Sequence
from itertools import accumulate
from operator import attrgetter
from typing import Any

from dibs.brokers.postgres import enqueueing
from dibs.brokers.postgres.versions import ADMITTED
from dibs.brokers.sql import rows
from dibs.brokers.tables.states import READY

#: Like `enqueueing.ENQUEUE`, both take the two timeouts last.
ONE = f"SELECT dibs_enqueue_one({', '.join('?' * 20)}) WHERE {ADMITTED}"
ALIKE = f"SELECT dibs_enqueue_alike({', '.join('?' * 19)}), {enqueueing.WITH_TIMEOUTS}"

#: The fewest jobs for `ALIKE`. Each call is a subtransaction, and over 64 in one commit slow the whole server down.
_MANY = 32
#: The further columns that the jobs of a call share, with the values of a plain job.
_OPTIONS = {"state": READY, "due": None, "expires": None, "private": 0, "properties": None}
_shared_values = attrgetter(*rows.SHARED, *_OPTIONS)

#: A statement, and its parameters without the timeouts.
Call = tuple[str, tuple[Any, ...]]


def to_call(jobs: rows.NewJobs, *, skew: int, is_new_queue: bool, notify: bool) -> Call | None:
    """Return the call that stores these jobs, or None if they need JSON. None of them may be gated."""
    messages = jobs.messages
    if 1 < len(messages) < _MANY or jobs.members:
        return None
    if len(jobs.fast_rows) == 1:
        shared, tags = (*jobs.fast_rows[0][0], *_OPTIONS.values()), None
    elif _are_new_and_alike(jobs.rows):
        shared, tags = _shared_values(rows.shift(jobs.rows[0], skew)), enqueueing.encode_tags(messages)
    else:
        return None
    statement, own = (ONE, _own_values(jobs, skew)) if len(messages) == 1 else (ALIKE, _own_arrays(jobs, skew))
    return None if own is None else (statement, (*own, *shared, tags, is_new_queue, notify))


def _are_new_and_alike(new: Sequence[rows.JobRow]) -> bool:
    for row in new:
        if row.attempt != 1 or row.crashes or row.suspect or row.error is not None or row.unknown_since is not None:
            return False
    return len(set(map(_shared_values, new))) == 1


def _own_values(jobs: rows.NewJobs, skew: int) -> tuple[Any, ...]:
    (message,) = jobs.messages
    bodies = (b"", message.body) if rows.is_apart(message) else (message.body, None)
    headers = jobs.rows[0].headers if jobs.rows else None
    return message.id, message.enqueued and message.enqueued + skew, *bodies, headers


def _own_arrays(jobs: rows.NewJobs, skew: int) -> tuple[Any, ...] | None:
    ids, times = jobs.ids, [message.enqueued for message in jobs.messages]
    if enqueueing.ids_to_reserve(ids, times) or (jobs.rows and any(map(rows.is_apart, jobs.messages))):
        return None
    if skew:
        times = [time and time + skew for time in times]
    bodies = [message.body for message in jobs.messages]
    sizes = list(map(len, bodies))
    starts = list(accumulate(sizes[:-1], initial=1))
    return ids, times, b"".join(bodies), starts, sizes, [row.headers for row in jobs.rows]
