"""The stalled, unfinished and finished flows."""

from dibs.dashboard.drawing.flow_layout import divide_bar
from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.ledger.flow_info import FLOW_STATUSES, MOST_FLOWS, FlowStatus
from dibs.model.message import now_ms
from dibs.operations.flows.report import HOW_LONG


class FlowsQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The filter and the length of the list."""

    status: FlowStatus | None = None
    limit: int = 50


def read(source: DataSource, query: FlowsQuery) -> Shown:
    """Return the list."""
    return {
        "snapshot": source.status(),
        "flows": source.flows(query.status, query.limit),
        "statuses": FLOW_STATUSES,
        "how_long": HOW_LONG,
        "most": MOST_FLOWS,
        "divide_bar": divide_bar,
        "now": now_ms(),
    }


PAGE = PageSpec("/flows", "Flows", "Flows", "flows.html", FlowsQuery, read)
