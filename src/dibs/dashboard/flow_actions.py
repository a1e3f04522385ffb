"""Cancels the flow that a flow's page shows."""

from __future__ import annotations

from dibs.dashboard.forms import Confirmation, Form
from dibs.dashboard.source import DataSource
from dibs.operations.flows.cancelling import cancel_flow
from dibs.operations.flows.report import describe_counts

_ENDED = ("done", "cancelled", "dead")


def ask_cancel(source: DataSource, form: Form) -> Confirmation:
    """Count the jobs to cancel."""
    flow = source.flow(form.one("id"))
    if flow is None or flow.status == "finished":
        return Confirmation("This flow has finished.", is_possible=False)
    left = {state: count for state, count in flow.counts.items() if state not in _ENDED}
    letters = " Its dead letters stay, but a replay no longer continues the flow." if "dead" in flow.counts else ""
    return Confirmation(
        f"Cancel flow {flow.task or flow.id}?",
        warning="If a job is running, other jobs of its executor may be restarted.",
        hint=f"This cancels every job of flow {flow.id} that is left, including any cleanup: "
        f"{describe_counts(left)}.{letters}",
    )


def cancel(source: DataSource, form: Form) -> int:
    """Cancel the flow, with the jobs that it has added since the question."""
    return int(cancel_flow(source.broker, form.one("id")))
