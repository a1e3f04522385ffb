"""Checks the filters of `app.jobs` and `app.control`, turns them into selections, and fills a page of jobs."""

import datetime as dt
import math
import time
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Literal, TypedDict, Unpack, cast
from uuid import UUID

import msgspec

from dibs.client.state import App, state_of, view_of
from dibs.errors import BadArguments, BadOption
from dibs.ledger.job_info import STATUSES, JobInfo, JobSelection, Page, Status, read_cursor
from dibs.model.amounts import check_integer
from dibs.model.message import now_ms
from dibs.model.selection import Prefix, Selection, TagFilter
from dibs.model.serialization.numpy_scalars import from_numpy
from dibs.model.sizes import check_batch
from dibs.model.tags import check_tag_name, tag_text
lazy from dibs.ledger.ledger import Ledger
lazy from dibs.model.error_groups import ID_LENGTH
lazy from dibs.schedules.records import to_ms

#: An aware datetime, or an age as seconds or a timedelta.
Moment = dt.datetime | dt.timedelta | float

#: Jobs that one read of the ledger returns at most. Other threads wait for its connection.
_READ_LIMIT = 500
#: A number this large is a timestamp that was given by mistake. As an age it would match every job.
_TIMESTAMP = 1e9
#: The most characters in a filter, and the most tags in a search. Both are far above what a job can have.
_LONGEST_TEXT, _MOST_TAGS = 100_000, 1000


class JobFilters(TypedDict, total=False):
    """The filters of `Dibs.jobs`."""

    status: Status | Collection[Status] | None
    queue: str | None
    task: str | None
    tags: Mapping[str, Any] | None
    since: Moment | None
    until: Moment | None
    reason: str | None
    error: str | None


class DeadFilters(TypedDict, total=False):
    """The filters of `Control.dead`, `Control.replay` and `Control.drop`."""

    status: Literal["dead"]
    queue: str
    task: str
    tags: Mapping[str, Any]
    since: Moment
    reason: str
    error: str
    older: Moment
    newer: Moment


def select_jobs(filters: JobFilters) -> JobSelection:
    """Return the selection for these filters, or raise `BadOption`."""
    _check(filters, JobFilters.__annotations__)
    return JobSelection(
        statuses=_statuses(filters.get("status")),
        queue=filters.get("queue"),
        task=filters.get("task"),
        reason=filters.get("reason"),
        error=check_group(filters.get("error")),
        since=_time("since", filters.get("since")),
        until=_time("until", filters.get("until")),
        tags=_tags(filters.get("tags")),
    )


def select_dead(ids: Collection[object], filters: DeadFilters) -> Selection:
    """Return the selection for these ids and filters, or raise `BadOption`. An empty list of ids selects nothing."""
    _check(filters, DeadFilters.__annotations__)
    if _statuses(filters.get("status")) not in (None, {"dead"}):
        raise BadOption(
            f"status={filters.get('status')!r}: this call works on dead letters only. To remove a waiting job, "
            "cancel it or purge its queue."
        )
    starts = [start for name in ("since", "newer") if (start := _time(name, filters.get(name))) is not None]
    return Selection(
        ids=select_ids(ids) if ids else None,
        task=filters.get("task"),
        reason=filters.get("reason"),
        error=check_group(filters.get("error")),
        died_before=_time("older", filters.get("older")),
        died_since=max(starts, default=None),
        tags=_tags(filters.get("tags")),
    )


def select_ids(given: Iterable[object]) -> frozenset[str]:
    """Return the ids among these ids and lists of ids, or raise `BadOption`."""
    ids = (each for group in given for each in _several(group))
    return frozenset(str(each) if isinstance(each, UUID) else check_text("id", each) for each in ids)


def search_jobs(
    app: App, *, limit: int, after: str | None = None, timeout: float | None, **filters: Unpack[JobFilters]
) -> Page:
    """Do as `app.jobs`, but wait for a slow broker. An operator needs the list most when the broker is overloaded."""
    ledger = None if state_of(app).connection.is_default_missing() else view_of(app).ledger
    return find_jobs(ledger, filters, limit=limit, after=after, timeout=timeout)


def find_jobs(
    ledger: Ledger | None, filters: JobFilters, *, limit: int, after: str | None, timeout: float | None
) -> Page:
    """Read the ledger until the page is full, no job is left or the time is over. None is an empty ledger."""
    selection = select_jobs(filters)
    limit = check_limit(limit)
    if ledger is None:
        if after is not None:
            read_cursor(after)
        return Page([], None)
    start = time.monotonic()
    found: list[JobInfo] = []
    while True:
        page = ledger.jobs(selection, limit=min(_READ_LIMIT, limit - len(found)), after=after)
        found += page.jobs
        after = page.next
        is_late = page.is_cut and timeout is not None and time.monotonic() - start >= timeout
        if after is None or len(found) == limit or is_late:
            return msgspec.structs.replace(page, jobs=found)


def select_range(since: Moment | None, until: Moment | None, default: float) -> tuple[int, int]:
    """Return `since=` and `until=` in ms, or raise `BadOption`. The defaults are `default` seconds, up to now."""
    start, end = _time("since", since), _time("until", until)
    end = now_ms() + 1 if end is None else end
    if start is not None and start > end:
        raise BadOption(
            f"since={since!r:.80} is later than " + ("now." if until is None else f"until={until!r:.80}.")
        )
    return end - int(default * 1000) if start is None else start, end


def check_limit(limit: object) -> int:
    """Return the size of a page, or raise `BadOption`."""
    if isinstance(limit, bool):
        raise BadOption(f"limit={limit}: must be an int, not bool.")
    return check_integer("limit", limit, 1, math.inf, "a whole number, 1 or more")


def check_text(name: str, value: object) -> str:
    """Return the value if it is text that a broker can search for, or raise `BadOption`."""
    if not isinstance(value, str):
        advice = {"task": " Pass task.name.", "id": " Pass job.id."}.get(name, "")
        raise BadOption(f"{name}={value!r:.80}: must be a str.{advice}")
    if len(value) > _LONGEST_TEXT:
        raise BadOption(f"{name} has {len(value):,} characters; the limit is {_LONGEST_TEXT:,}.")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise BadOption(f"{name}={value!r:.80}: is not valid Unicode.") from None
    return value


def check_group(value: object) -> str | None:
    """Return the id of a group of errors, or raise `BadOption`. None stays None."""
    if value is None:
        return None
    if isinstance(value, str) and len(value) == ID_LENGTH and not value.lower().strip("0123456789abcdef"):
        return value.lower()
    raise BadOption(
        f"{value!r:.80} is not the id of a group of errors. An id has {ID_LENGTH} hexadecimal digits, and is shown "
        "by `dibs errors` and `app.control.errors()`."
    )


def _check(filters: Mapping[str, object], known: Collection[str]) -> None:
    for name, value in filters.items():
        if name not in known:
            raise BadOption(f"Unknown filter {name!r}. The filters are {', '.join(known)}.")
        if name in {"queue", "task", "reason"} and value is not None:
            check_text(name, value)


def _statuses(given: object) -> frozenset[Status] | None:
    if given is None:
        return None
    statuses = _several(given)
    for status in statuses:
        if status not in STATUSES:
            raise BadOption(f"status={status!r:.80}: must be one of {', '.join(STATUSES)}.")
    return frozenset(statuses)


def _several(given: object) -> list[Any]:
    is_several = isinstance(given, Iterable) and not isinstance(given, (str, bytes, Mapping))
    return check_batch(cast("Iterable[Any]", given), "values") if is_several else [given]


def _tags(given: object) -> tuple[TagFilter, ...]:
    if given is None:
        return ()
    if not isinstance(given, Mapping):
        raise BadOption(f'tags={given!r:.80}: must be a dict of names and values, such as {{"order_id": 4711}}.')
    if len(given) > _MOST_TAGS:
        raise BadOption(f"The search has {len(given):,} tags; the limit is {_MOST_TAGS:,}.")
    return tuple(_tag(name, value) for name, value in given.items())


def _tag(name: str, value: object) -> TagFilter:
    check_tag_name(name)
    if isinstance(value, Prefix):
        return TagFilter(name, check_text(f"The prefix of tag {name!r}", value.text), is_prefix=True)
    try:
        text = tag_text(value)
    except BadArguments as error:
        raise BadOption(f"Tag {name!r}: {error}") from None
    if text is None:
        raise BadOption(f'The filter on tag {name!r} is None. Pass a value, or Prefix("") for any value.')
    return TagFilter(name, check_text(f"Tag {name!r}", text))


def _time(name: str, given: object) -> int | None:
    """Return a `Moment` in ms since 1970."""
    given = from_numpy(given)
    match given:
        case None:
            return None
        case dt.datetime() if given.tzinfo is not None and given.utcoffset() is not None:
            return to_ms(given)
        case dt.timedelta() if given >= dt.timedelta():
            return now_ms() - given // dt.timedelta(milliseconds=1)
        case int() | float() if not isinstance(given, bool) and 0 <= given < _TIMESTAMP:
            return now_ms() - int(given * 1000)
    kind = (
        "" if type(given) in (int, float) or isinstance(given, dt.datetime | dt.timedelta) else type(given).__name__
    )
    raise BadOption(
        f"{name}={given!r:.80}: must be a datetime with a time zone, or an age as seconds or a timedelta"
        + (f", not {kind}." if kind else ".")
    )
