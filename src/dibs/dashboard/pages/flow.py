"""One flow: its dead letters, its picture, where its time went, and the jobs of one box."""

from itertools import islice
from typing import Annotated

import msgspec

from dibs.dashboard.drawing import flow_layout
from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.ledger.flow_info import FlowBox
from dibs.model.headers import FLOW
from dibs.model.message import now_ms
from dibs.operations.flows.report import HOW_LONG, describe_depth, name_box
from dibs.operations.tag_search import format_tags

_ROWS = 50
#: The order of a box's jobs. The first state that a box has gives it its colour.
_URGENCY = ("dead", "running", "stalled", "ready", "delayed", "enqueued", "pending", "cancelled", "done")


class FlowPageQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The id of the flow or of one of its jobs, and which jobs to list."""

    id: str
    #: A job of the box. Its position and its depth change when an earlier job fans out.
    box: str | None = None
    status: str | None = None
    skip: Annotated[int, msgspec.Meta(ge=0, le=10**9)] = 0


def read(source: DataSource, query: FlowPageQuery) -> Shown:
    """Return one flow. `flow` is None if it is unknown."""
    snapshot, flow = source.status(), source.flow(query.id)
    if flow is None:
        job = source.job(query.id)
        search = _search(job.tags[FLOW]) if job and FLOW in job.tags else None
        return {"snapshot": snapshot, "flow": None, "search": search, "how_long": HOW_LONG}
    chosen = next(
        (box for box in flow.boxes if query.box and any(query.box in ids for ids in box.ids.values())), None
    )
    rows = _list_jobs(chosen, query) if chosen else []
    jobs = source.find([job_id for job_id, _ in rows[:_ROWS]])
    return {
        "snapshot": snapshot,
        "flow": flow,
        "search": None if source.hides_arguments else _search(flow.id),
        "layout": flow_layout.lay_out(flow.boxes) if flow.boxes else None,
        "layout_down": flow_layout.lay_out_down(flow.boxes) if flow.boxes else None,
        "height": flow_layout.HEIGHT,
        "boxes": [(box, _key(box), min(box.counts, key=_URGENCY.index)) for box in flow.boxes],
        "longest": max((box.waited + box.ran for box in flow.boxes), default=0),
        "chosen": chosen,
        "rows": rows[:_ROWS],
        "jobs": jobs,
        "arguments": source.arguments(list(jobs.values())),
        "next_skip": query.skip + _ROWS if len(rows) > _ROWS else None,
        "divide_bar": flow_layout.divide_bar,
        "name_box": name_box,
        "describe_depth": describe_depth,
        "now": now_ms(),
    }


def _search(flow_id: str) -> str:
    return format_tags({FLOW: flow_id})


def _key(box: FlowBox) -> str:
    """Return a job of the box. It stays the same while the states change."""
    return min(map(min, box.ids.values()))


def _list_jobs(box: FlowBox, query: FlowPageQuery) -> list[tuple[str, str]]:
    """Return the ids and states for a page, and one more if there is one."""
    states = [query.status] if query.status else _URGENCY
    jobs = ((job_id, state) for state in states for job_id in box.ids.get(state, ()))
    return list(islice(jobs, query.skip, query.skip + _ROWS + 1))


PAGE = PageSpec("/flow", "Flow", "Flow", "flow.html", FlowPageQuery, read)
