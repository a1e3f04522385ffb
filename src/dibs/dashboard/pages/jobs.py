"""Jobs, newest first, with filters, and the search by id."""

from __future__ import annotations

from typing import Literal

from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, Shown
from dibs.dashboard.ranges import RangeQuery
from dibs.dashboard.source import DataSource
from dibs.ledger.job_info import STATUSES, Status
from dibs.model.message import now_ms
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


def look(source: DataSource, query: JobsQuery) -> Shown:
    """Return a page of jobs."""
    board = source.board()
    now = now_ms()
    asked = query.read(now) if query.start or query.end else None
    filters = resolve(source, query.queue, query.task)
    found = source.jobs(
        status=query.status,
        queue=filters.queue,
        task=filters.task,
        tags=source.parse_tags(query.tags),
        error=query.error,
        since=asked.since if asked and query.start else AGES.get(query.since or ""),
        until=asked.until if asked and query.end else None,
        limit=_ROWS,
        after=query.after,
    )
    return {
        "board": board,
        "filters": filters,
        "found": found,
        "tag_hint": source.explain_tags(query.tags, found),
        "now": now,
        "statuses": STATUSES,
        "period": asked,
        "paused": source.paused_tasks(),
        "can_retry": source.broker.capabilities.counts_held,
        "tasks": source.tasks(),
        "similar": _similar(query.missing, source.all_tasks()) if query.missing else [],
    }


def _similar(text: str, tasks: list[str]) -> list[str]:
    return [task for task in tasks if text.lower() in task.lower()] or nearest(text, tasks)


PAGE = PageSpec("/jobs", "Jobs", "Jobs", "jobs.html", JobsQuery, look)
