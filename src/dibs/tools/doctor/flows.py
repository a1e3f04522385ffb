"""Findings about flows that stand still."""

from collections.abc import Iterator

from dibs.tools.doctor.finding import Finding, count
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: With more unfinished jobs, RabbitMQ's leader needs about a minute to take over.
_MANY_JOBS = 500_000


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    flows = snapshot.flows
    if flows.stalled_flows:
        causes = "; ".join(f"{cause.id} ({cause.task})" for cause in flows.causes)
        first = flows.causes[0].id if flows.causes else "ID"
        jobs = flows.stalled_jobs + flows.held_up_jobs
        yield Finding(
            name="flows-stalled",
            severity="warning",
            what=f"{count(jobs, 'job')} in {count(flows.stalled_flows, 'flow')} cannot start because "
            f"of dead letters{causes and f', such as {causes}'}.",
            why="A flow continues when its dead letter is replayed. Dropping the letter cancels these jobs.",
            mend=f"{snapshot.command('flows', first)}  # fix the cause, then: "
            f"{snapshot.command('dead replay', first)}",
        )
    if flows.unread and not flows.has_reader:
        yield Finding(
            name="flows-unread",
            severity="problem",
            what=f"No worker has read {count(flows.unread, 'message')} of flows.",
            why="On RabbitMQ, one worker coordinates all flows, and none advances without it.",
            mend=snapshot.worker_command(),
        )
    if snapshot.diagnostics.rabbitmq is not None and flows.unfinished_jobs > _MANY_JOBS:
        yield Finding(
            name="flows-large",
            severity="warning",
            what=f"Flows have {count(flows.unfinished_jobs, 'unfinished job')}.",
            why="One worker holds them all. If it stops, no flow advances until its successor has read them.",
            mend="add workers, or fan out in pages, so that fewer jobs are stored in advance",
        )
