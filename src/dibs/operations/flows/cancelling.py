"""Cancels a whole flow, which may have several last jobs, and jobs that no waiting job needs any more."""

from __future__ import annotations

from dibs.brokers.contract import Broker
from dibs.brokers.flows.rules import SEEN
from dibs.operations.actions import audit
from dibs.operations.flows.report import MOST_DRAWN


def cancel_flow(broker: Broker, job_id: str) -> bool:
    """Cancel the unfinished and stalled jobs of a job's flow, inside `audit.acting`. Return whether it had any."""
    found = broker.flows.whole(job_id, MOST_DRAWN)
    if found is None or found[0].status == "finished":
        return False
    flow, members = found
    left = [member for member in members if member.state == "stalled" or member.state not in SEEN]
    # A cancel takes the inputs of a waiting job along. In one call, no cancelled input can release a cleanup.
    waiting = (member.inputs for member in left if member.inputs and member.state in {"pending", "stalled"})
    inputs = {job for lines in waiting for job in lines.split("\n")}
    last_jobs = [member.job for member in left if member.job not in inputs] if members else [flow.id]
    return not {"cancelled", "requested"}.isdisjoint(audit.cancel(broker, last_jobs).values())
