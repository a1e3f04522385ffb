"""Jobs, newest first, with filters, and the search by id."""

from typing import Literal, cast

from msgspec.structs import replace

from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, RangeQuery, Shown
from dibs.dashboard.source import DataSource
from dibs.dashboard.totals import Total, count_states, has_stalled
from dibs.dashboard.zones import shown_zone
from dibs.ledger.job_info import ENDED, STATUSES, Page, Status
from dibs.model.message import now_ms, to_datetime
from dibs.operations.argument_scan import NOT_INSIDE
from dibs.operations.finding import Found
from dibs.operations.reports.status import StatusSnapshot
from dibs.operations.search import JobFilters
from dibs.text.spelling import nearest

_ROWS = 50
#: The choices for the maximum age, as they appear in the address.
Age = Literal["5m", "1h", "24h", "7d"]
#: The same in seconds.
AGES: dict[str, int] = {"5m": 300, "1h": 3600, "24h": 86_400, "7d": 604_800}


class JobsQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The filters and the cursor."""

    status: Status | None = None
    queue: str | None = None
    task: str | None = None
    tags: str | None = None
    error: str | None = None
    #: Older links have this instead of `from`.
    since: Age | None = None
    after: str | None = None
    #: The search that found nothing.
    missing: str | None = None


def read(source: DataSource, query: JobsQuery) -> Shown:
    """Return a page of jobs."""
    snapshot = source.status()
    now = now_ms()
    asked = query.read(now) if query.start or query.end else None
    filters = resolve(source, query.queue, query.task)
    found, note = Found(Page([], None))
    totals: dict[Status | None, Total] = {}
    includes_stalled = is_note_outdated = False
    if not query.missing:
        wanted = select(source, query, now)
        found, note = source.search((query, shown_zone()), wanted, limit=_ROWS, after=query.after)
        if not snapshot.no_ledger:
            # All tabs share one count, except in a search, whose reach depends on the state.
            key = replace(query, after=None, status=query.status if query.tags else None), shown_zone()
            whole = None if query.after or found.next or note else found
            totals = count_states(source, key, wanted, whole)
            includes_stalled = query.status == "dead" and has_stalled(source, key, wanted, whole)
            # The search stopped at a full page, but the count has read all jobs. Neither looks inside a value.
            is_note_outdated = len(found.jobs) == _ROWS and not totals[query.status].is_cut and NOT_INSIDE not in note
    return {
        "snapshot": snapshot,
        "filters": filters,
        "found": found,
        "note": note,
        "is_note_outdated": is_note_outdated,
        "totals": totals,
        "includes_stalled": includes_stalled,
        "in_slots": _count_in_slots(snapshot, query),
        "is_ledger_exact": source.broker.capabilities.is_ledger_exact,
        "cancelling": source.ledger.awaiting_cancel(found.jobs) if found.jobs else (),
        "arguments": source.arguments(found.jobs),
        "is_actionable": query.status not in ENDED and not query.missing and not snapshot.no_ledger,
        "tag_hint": source.explain_tags(query.tags, found, source.names),
        "now": now,
        "statuses": STATUSES,
        "period": asked,
        "paused": source.paused_tasks(),
        "can_retry": source.broker.capabilities.counts_held,
        "tasks": source.tasks(),
        "similar": _similar(query.missing, source.all_tasks()) if query.missing else [],
    }


def select(source: DataSource, query: JobsQuery, now: int) -> JobFilters:
    """Return the filters that an address has at this time, for the page and for its buttons."""
    names = resolve(source, query.queue, query.task)
    age = to_datetime(now - AGES[query.since] * 1000) if query.since else None
    filters = JobFilters(
        status=query.status,
        queue=names.queue,
        task=names.task,
        tags=source.parse_tags(query.tags),
        error=query.error,
        since=query.read(now).since if query.start else age,
        until=query.read(now).until if query.end else None,
    )
    return cast("JobFilters", {name: value for name, value in filters.items() if value})


def _count_in_slots(snapshot: StatusSnapshot, query: JobsQuery) -> int | None:
    """Return the number that Overview and Queues show beside their link to this list of running jobs."""
    if snapshot.no_workers or query != JobsQuery(status="running", queue=query.queue):
        return None
    return sum(count or 0 for queue, count in snapshot.running_in_slots().items() if query.queue in (None, queue))


def _similar(text: str, tasks: list[str]) -> list[str]:
    return [task for task in tasks if text.lower() in task.lower()] or nearest(text, tasks)


PAGE = PageSpec("/jobs", "Jobs", "Jobs", "jobs.html", JobsQuery, read)
