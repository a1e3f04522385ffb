"""The pages, one file each, with the page's query parameters and the data that it reads.

A page's `read` blocks and returns its template's variables. The template's blocks whose names begin with `live` are
rendered again while the page is open, and are sent if they have changed.
"""

from collections.abc import Mapping
from types import MappingProxyType

from dibs.dashboard.page import PageSpec
from dibs.dashboard.pages import (
    dead,
    errors,
    flow,
    flows,
    job,
    jobs,
    limits,
    overview,
    queues,
    schedule,
    schedules,
    tasks,
    workers,
)

#: By path below the dashboard's root.
PAGES: Mapping[str, PageSpec] = MappingProxyType(
    {
        each.PAGE.path: each.PAGE
        for each in (
            overview,
            queues,
            tasks,
            errors,
            jobs,
            job,
            flows,
            flow,
            dead,
            schedules,
            schedule,
            limits,
            workers,
        )
    }
)
