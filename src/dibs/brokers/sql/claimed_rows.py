"""The jobs of a claim as an engine returns them, and their deliveries. Reading never fails. No I/O.

The jobs of a claim are mostly alike. So an engine returns groups, which have the shared columns only once.
"""

from collections.abc import Iterable, Sequence
from itertools import count, groupby, repeat
from operator import attrgetter, itemgetter

import msgspec
from msgspec.structs import astuple, replace

from dibs.brokers import batches
from dibs.brokers.batches import Columns, Group, join
from dibs.brokers.contract import PREFETCH_BYTES
from dibs.brokers.sql.rows import ClaimedRow, read_object
from dibs.brokers.tables.schema import LAST_MS, read_time
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.headers import CHECKPOINT, FLOW, SCHEDULE, SNOOZES, STARTED
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, Message

#: Once the bodies, headers and errors of a claim exceed this, it takes no further large job.
MOST_BYTES = PREFETCH_BYTES
#: So many jobs are cheaper as rows than as groups, and need no bound if their bodies are small.
FEW_JOBS = 64

#: A job with one of these is a delivery of its own: its start, its end or its statistics need more than columns.
_UNGROUPED_HEADERS = frozenset((KEYS, FLOW, SCHEDULE, CHECKPOINT, SNOOZES, STARTED))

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
        return [time and time + ms for time in times]

    return replace(
        group,
        unknown_since=later([group.unknown_since])[0],
        enqueued=later(group.enqueued),
        dues=group.dues and later(group.dues),
        expires=group.expires and later(group.expires),
    )


def to_deliveries(groups: Sequence[ClaimedGroup], queue: str, receipt: int) -> Sequence[Delivery]:
    """Return the deliveries of a claim, by priority and then by `seq`. `queue` is the name without the namespace."""
    if len(groups) == 1:
        return _to_part(groups[0], queue, receipt)
    jobs: list[tuple[int, int, int, int]] = []
    for index, claimed in enumerate(groups):
        jobs += zip(repeat(-claimed.priority), sorted(claimed.seqs), repeat(index), count())
    jobs.sort()
    stretches = [list(neighbours) for _, neighbours in groupby(jobs, itemgetter(2))]
    are_mixed = len(jobs) < len(stretches) * batches.SMALLEST_GROUP
    parts = [_to_part(claimed, queue, receipt, may_group=not are_mixed) for claimed in groups]
    return join(*[parts[stretch[0][2]][stretch[0][3] : stretch[-1][3] + 1] for stretch in stretches])


def _to_part(claimed: ClaimedGroup, queue: str, receipt: int, *, may_group: bool = True) -> Sequence[Delivery]:
    """Return the deliveries of alike jobs by `seq`: as a `Group` if possible, and otherwise as a list."""
    if len(claimed.seqs) > 1 and sorted(claimed.seqs) != list(claimed.seqs):
        order = itemgetter(*sorted(range(len(claimed.seqs)), key=claimed.seqs.__getitem__))
        shared, own = astuple(claimed)[: len(SHARED)], astuple(claimed)[len(SHARED) :]
        claimed = ClaimedGroup(*shared, *[column and order(column) for column in own])
    common = _to_common(claimed, queue)
    if may_group and len(claimed.seqs) >= batches.SMALLEST_GROUP and (columns := _to_columns(claimed, common)):
        return Group(columns, claimed.seqs, receipt)
    deliveries = []
    for place in range(len(claimed.seqs)):
        enqueued = claimed.enqueued[place]
        headers = claimed.headers[place] if claimed.headers else None
        due = claimed.dues[place] if claimed.dues else None
        expires = claimed.expires[place] if claimed.expires else None
        message = replace(
            common,
            body=claimed.bodies[place],
            id=claimed.ids[place],
            task=claimed.tasks[place],
            headers=read_object(headers) if headers else {},
            properties=read_object(claimed.properties) if claimed.properties else {},
            enqueued=enqueued if enqueued and 0 < enqueued <= LAST_MS else read_time(enqueued),
            due=due and read_time(due),
            expires=expires and read_time(expires),
        )
        deliveries.append(Delivery(message=message, receipt=(claimed.seqs[place], receipt), returns=claimed.returns))
    return deliveries


def _to_columns(claimed: ClaimedGroup, common: Message) -> Columns | None:
    """Return the columns of a `Group`, or None if any job needs more than its run and the change of its row."""
    if common.attempt > 1 or common.crashes or common.is_suspect or claimed.returns:
        return None
    if common.is_private or claimed.properties:
        return None
    tasks, enqueued = list(filter(None, claimed.tasks)), list(filter(None, claimed.enqueued))
    if not len(tasks) == len(enqueued) == len(claimed.seqs) or min(enqueued) < 0 or max(enqueued) > LAST_MS:
        return None
    if max(map(len, claimed.bodies)) > BODY_BYTES:
        return None
    headers = []
    for text in claimed.headers if claimed.headers and any(claimed.headers) else ():
        headers.append(read_object(text) if text else {})
        if not _UNGROUPED_HEADERS.isdisjoint(headers[-1]):
            return None
    dues, expires = _read_times(claimed.dues), _read_times(claimed.expires)
    return Columns(common, claimed.ids, tasks, enqueued, claimed.bodies, dues, expires, headers or None)


def _read_times(times: _Times | None) -> _Times | None:
    return list(map(read_time, times)) if times and times.count(None) < len(times) else None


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
