"""The jobs of a claim as an engine returns them, and their deliveries. Reading never fails. No I/O.

The jobs of a claim are mostly alike. So an engine returns groups, which have the shared columns only once.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby, repeat
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from dibs.brokers.sql.rows import ClaimedRow, read_object
from dibs.brokers.tables.queries import LAST_MS, read_time
from dibs.brokers.tables.states import PENDING, STALLED
from dibs.model.message import Delivery, Message

#: A claim can always take `FREE_JOBS` jobs. Once its bodies, headers and errors exceed `MOST_BYTES`, it takes fewer
#: than that many more.
FREE_JOBS, MOST_BYTES = 64, 4 * 1024 * 1024

_Times = Sequence[int | None]


class ClaimedGroup(msgspec.Struct, gc=False):
    """At least one job, in any order. Each sequence has one value for each job."""

    priority: int
    attempt: int
    crashes: int
    suspect: int
    unknown_since: int | None
    keep: int
    private: int
    content_type: str | None
    properties: str | None
    error: str | None
    returns: int
    seqs: Sequence[int]
    ids: Sequence[str]
    tasks: Sequence[str | None]
    enqueued: _Times
    bodies: Sequence[bytes]
    #: Each of these may be None if no job has a value.
    dues: _Times | None = None
    expires: _Times | None = None
    headers: Sequence[str | None] | None = None


class Claim(msgspec.Struct, gc=False):
    """The result of `JobTable.claim`."""

    #: In any order.
    groups: Sequence[ClaimedGroup]
    #: It has reached `MOST_BYTES`, so the queue may have more.
    is_cut: bool = False


#: The columns that the jobs of a group share, and those in which they differ.
SHARED = ClaimedGroup.__struct_fields__[: ClaimedGroup.__struct_fields__.index("seqs")]
OWN = ("seq", "id", "task", "enqueued", "body", "due", "expires", "headers")
_shared_values, _own_values = attrgetter(*SHARED), attrgetter(*OWN)


def to_groups(claimed: Iterable[ClaimedRow]) -> list[ClaimedGroup]:
    """Return single rows as groups of neighbours."""
    return [
        ClaimedGroup(*shared, *zip(*map(_own_values, alike), strict=True))
        for shared, alike in groupby(claimed, _shared_values)
    ]


def shift(group: ClaimedGroup, ms: int) -> ClaimedGroup:
    """Return a group whose times are later by `ms`, as `rows.shift` does."""

    def later(times: _Times) -> _Times:
        return [time + ms if time and time not in (PENDING, STALLED) else time for time in times]

    return replace(
        group,
        unknown_since=later([group.unknown_since])[0],
        enqueued=later(group.enqueued),
        dues=group.dues and later(group.dues),
        expires=group.expires and later(group.expires),
    )


def to_deliveries(groups: Sequence[ClaimedGroup], queue: str, receipt: int) -> list[Delivery]:
    """Return the deliveries of a claim, by priority and then by `seq`. `queue` is the name without the namespace."""
    deliveries: list[Delivery] = []
    for group in groups:
        common, returns = _to_common(group, queue), group.returns
        properties = group.properties
        # Each message gets dicts of its own, because a task may change them.
        deliveries += [
            Delivery(
                message=replace(
                    common,
                    body=body,
                    id=job_id,
                    task=task,
                    headers=read_object(headers) if headers else {},
                    properties=read_object(properties) if properties else {},
                    enqueued=enqueued if enqueued and 0 < enqueued <= LAST_MS else read_time(enqueued),
                    due=due and read_time(due),
                    expires=expires and read_time(expires),
                ),
                receipt=(seq, receipt),
                returns=returns,
            )
            for seq, job_id, task, enqueued, body, due, expires, headers in zip(
                group.seqs,
                group.ids,
                group.tasks,
                group.enqueued,
                group.bodies,
                group.dues or repeat(None),
                group.expires or repeat(None),
                group.headers or repeat(None),
                strict=False,
            )
        ]
    if len(groups) > 1 or (len(deliveries) > 1 and sorted(groups[0].seqs) != list(groups[0].seqs)):
        deliveries.sort(key=attrgetter("receipt"))
        deliveries.sort(key=attrgetter("message.priority"), reverse=True)
    return deliveries


def _to_common(group: ClaimedGroup, queue: str) -> Message:
    """Return a message with the shared columns, as `rows.to_message` reads them."""
    return Message(
        body=b"",
        queue=queue,
        id="",
        content_type=group.content_type,
        priority=group.priority,
        attempt=group.attempt if group.attempt > 0 else 1,
        crashes=group.crashes and max(0, group.crashes),
        is_suspect=bool(group.suspect),
        unknown_since=group.unknown_since and read_time(group.unknown_since),
        error=group.error,
        keep=(group.keep if 0 <= group.keep <= LAST_MS else max(0, min(group.keep, LAST_MS))) / 1000,
        is_private=bool(group.private),
    )
