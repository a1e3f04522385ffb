"""Reads flows for `app.control`: their members from the broker, and the times and errors from the ledger."""

from collections import Counter
from collections.abc import Mapping

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.errors import BadOption, LedgerUnavailable, UnknownJob
from dibs.ledger.flow_info import FLOW_STATUSES, JOB_STATES, MOST_FLOWS, FlowBox, FlowInfo, FlowStatus
from dibs.ledger.privacy import for_operator
from dibs.ledger.timing import Timing
from dibs.model.amounts import check_integer
from dibs.model.message import now_ms
from dibs.operations.flows.boxes import build_boxes, has_begun
from dibs.operations.search import check_limit

#: The most jobs of a flow with boxes. Each is read.
MOST_DRAWN = 300_000
HOW_LONG = (
    "A finished flow is shown while its last job is kept or one of its jobs is a dead letter; "
    "on RabbitMQ, for ten minutes."
)
#: A job that was enqueued this many ms after a flow's end has only reused an id. Clocks may differ by less.
_MUCH_LATER = 60_000


def list_flows(broker: Broker | None, status: FlowStatus | None, limit: int) -> list[FlowInfo]:
    """See `Control.flows`. None is an empty broker."""
    if status is not None and status not in FLOW_STATUSES:
        raise BadOption(f"status={status!r:.80}: must be one of {', '.join(FLOW_STATUSES)}.")
    limit = check_integer("limit", check_limit(limit), 1, MOST_FLOWS, f"at most {MOST_FLOWS}")
    return [] if broker is None else broker.flows.newest(status, limit)


def read_flow(broker: Broker | None, job_id: str) -> FlowInfo:
    """See `Control.flow`. None is an empty broker."""
    found = None if broker is None else broker.flows.whole(job_id, MOST_DRAWN)
    if broker is None or found is None:
        raise UnknownJob(f"No flow has the job {job_id!r}. {HOW_LONG}", id=job_id)
    flow, members = found
    timings: dict[str, Timing] = {}
    try:
        timings = broker.ledger.timings([member.job for member in members if has_begun(member)])
        if flow.status == "finished":
            last = max((member.changed for member in members), default=0) + _MUCH_LATER
            timings = {job: timing for job, timing in timings.items() if (timing.enqueued or 0) <= last}
        if flow.causes:
            letters = broker.ledger.find([cause.id for cause in flow.causes])
            dead = {job: for_operator(letter) for job, letter in letters.items() if letter.status == "dead"}
            flow = replace(flow, causes=[dead.get(cause.id, cause) for cause in flow.causes])
    except LedgerUnavailable as error:
        flow = replace(flow, note=f"Times are missing. {error}")
    if not members:
        return replace(flow, note=f"A flow of more than {MOST_DRAWN:,} jobs is not drawn.")
    boxes = build_boxes(members, timings, now_ms())
    counts = sum((Counter(box.counts) for box in boxes), Counter[str]())
    return replace(flow, boxes=boxes, counts={state: counts[state] for state in JOB_STATES if state in counts})


def describe_counts(counts: Mapping[str, int]) -> str:
    """Return a text such as "7 done, 2 dead"."""
    return ", ".join(f"{count:,} {state}" for state, count in counts.items())


def name_box(box: FlowBox) -> str:
    """Return a box's task, or the number of its tasks."""
    return box.tasks[0] if len(box.tasks) == 1 else f"{len(box.tasks):,} tasks"


def describe_depth(box: FlowBox) -> str:
    """Return "step 2" or "steps 2 to 1001"."""
    return f"step {box.depth}" if box.depth == box.last_depth else f"steps {box.depth} to {box.last_depth}"
