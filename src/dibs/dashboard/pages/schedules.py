"""Schedules by name, with a search and a filter by status."""

from collections import Counter
from typing import Annotated

import msgspec

from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.model.message import now_ms
from dibs.schedules.info import ScheduleStatus
from dibs.schedules.status import STATUSES, status_of

_ROWS = 50


class SchedulesQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The filters and the page number."""

    status: ScheduleStatus | None = None
    #: A part of the name, the task or the queue.
    search: str = ""
    page: Annotated[int, msgspec.Meta(ge=1)] = 1


def read(source: DataSource, query: SchedulesQuery) -> Shown:
    """Return one page of schedules, and the number of matches with each status."""
    snapshot, search = source.status(), query.search.casefold()
    read_at, schedules = source.schedule_list.get()
    matches = [
        (each, status_of(each, read_at))
        for each in schedules
        if search in f"{each.name}\n{each.task}\n{each.queue}".casefold()
    ]
    counts = Counter(status for _, status in matches)
    rows = [(each, status) for each, status in matches if query.status in {None, status}]
    last_page = max(len(rows) - 1, 0) // _ROWS + 1
    number = min(query.page, last_page)
    return {
        "snapshot": snapshot,
        "now": now_ms(),
        "counts": {None: len(matches)} | {status: counts[status] for status in STATUSES},
        "rows": rows[(number - 1) * _ROWS : number * _ROWS],
        "page_number": number,
        "last_page": last_page,
    }


PAGE = PageSpec("/schedules", "Schedules", "Schedules", "schedules.html", SchedulesQuery, read)
