"""When a queue will be empty, and the count of new jobs from which that is computed. Times are ms since 1970."""

from typing import Literal

import msgspec

from dibs.model.values import Value


class Forecast(msgspec.Struct, Value, frozen=True, kw_only=True):
    """What happens to a queue's ready and pending jobs if its current rates continue."""

    queue: str
    #: With measured rates: "shrinks", "grows" or "steady". Without: "empty", "paused", "no-worker" or "unknown".
    trend: Literal["shrinks", "grows", "steady", "empty", "paused", "no-worker", "unknown"]
    #: The answer in words, such as "empty in 14 min". "" for an empty queue without jobs of a paused task.
    text: str
    #: Seconds until no job is ready or pending. None unless the queue shrinks.
    empty_in: float | None = None
    #: Jobs per second that are enqueued or become due. None if they were not measured.
    arriving: float | None = None
    #: Jobs per second that end as done, dead or cancelled. None if they were not measured.
    ending: float | None = None
    #: The additional slots that would stop the growth. None unless the queue grows and its workers are busy.
    more_slots: int | None = None


class RecentArrivals(msgspec.Struct, frozen=True):
    """The numbers of jobs that recently became ready or pending."""

    #: By queue, then by the first ms of a second.
    counts: dict[str, dict[int, int]]
    #: From this time on, `counts` is complete.
    whole_since: int
    #: The jobs that were cancelled after they had arrived, in the form of `counts`.
    cancelled: dict[str, dict[int, int]] = {}
