"""Dead letters and their causes. They can be replayed or dropped one by one, or all that match a filter.

They are listed from the ledger, because on RabbitMQ reading them from the queue would hide them from other clients.
"""

from msgspec.structs import replace

from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.pages.jobs import AGES, Age
from dibs.dashboard.source import DataSource
from dibs.dashboard.totals import count_letters
from dibs.model.message import now_ms
from dibs.operations.search import JobFilters
from dibs.outcome import Reason

_ROWS = 50


class DeadQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The filters and the cursor."""

    queue: str | None = None
    task: str | None = None
    reason: str | None = None
    error: str | None = None
    tags: str | None = None
    since: Age | None = None
    after: str | None = None


def read(source: DataSource, query: DeadQuery) -> Shown:
    """Return a page of dead letters."""
    snapshot = source.status()
    now = now_ms()
    filters = resolve(source, query.queue, query.task)
    wanted = JobFilters(
        queue=filters.queue,
        task=filters.task,
        reason=query.reason,
        error=query.error,
        tags=source.parse_tags(query.tags),
        since=AGES[query.since] if query.since else None,
    )
    found = source.letters(limit=_ROWS, after=query.after, **wanted)
    return {
        "snapshot": snapshot,
        "filters": filters,
        "found": found,
        "total": count_letters(
            source, replace(query, after=None), wanted, None if query.after or found.next else found
        ),
        "arguments": source.arguments(found.jobs),
        "tag_hint": source.explain_tags(query.tags, found),
        "now": now,
        "reasons": Reason.__args__,  # type: ignore[attr-defined]  # typing gives Literal no such attribute
        "ages": list(AGES),
        "tasks": source.tasks(),
        "is_filtered": bool(query.task or query.tags or query.reason or query.error or query.since),
    }


PAGE = PageSpec("/dead", "Dead letters", "Dead", "dead.html", DeadQuery, read)
