"""A job's place in its flow, as the command line and the dashboard show it."""

from collections import Counter
from collections.abc import Collection
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.flows.contract import LinkedJob, Links, Neighbours
from dibs.errors import BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.headers import FLOW


class FlowPlace(msgspec.Struct, frozen=True):
    """The known details of a job's flow."""

    #: None if the job is in no flow, if its flow has finished, or if the broker did not answer.
    links: Links | None = None
    #: Why the broker did not answer.
    trouble: str | None = None
    #: The dead letter that a stalled job depends on.
    cause: JobInfo | None = None
    #: The stalled jobs among those that the links list.
    stalled: frozenset[str] = frozenset()
    #: The flow can be shown, although it may have no links any more.
    has_picture: bool = False

    def status_of(self, job: LinkedJob) -> str:
        """Do as `shown_status` for a job that the links list."""
        return "stalled" if job.id in self.stalled else job.status

    def count_by_task(self, jobs: Neighbours) -> dict[str, str]:
        """Return a text such as "2 dead, 7 done" for each task. Delayed, ready and running jobs are "enqueued"."""
        parts: dict[str, list[str]] = {}
        for count in jobs.counts:
            counts: dict[str, int] = {"enqueued" if count.status == "ready" else count.status: count.jobs}
            if count.status == "dead":  # the counts do not tell dead letters from stalled jobs, but the list does
                known = Counter(
                    self.status_of(job) for job in jobs.first if (job.task, job.status) == (count.task, "dead")
                )
                counts = dict(known) if known.total() == count.jobs else {"dead or stalled": count.jobs}
            parts.setdefault(count.task, []).extend(f"{number:,} {status}" for status, number in counts.items())
        return {task: ", ".join(each) for task, each in parts.items()}


def shown_status(job: JobInfo) -> str:
    """Return the word that tools show for a job's status. For a program, a stalled job is dead."""
    return "stalled" if job.status == "dead" and job.reason == "dependency" else job.status


def read_place(broker: Broker, job: JobInfo) -> FlowPlace:
    """Return what a job waits for, and what waits for it. Jobs outside flows cost no query."""
    is_member = FLOW in job.tags or job.status == "pending" or job.reason == "dependency"
    if not (is_member or job.is_private):  # a private job shows no tags
        return FlowPlace()
    try:
        if (links := broker.flows.links(job.id)) is None:
            return FlowPlace(has_picture=broker.flows.whole(job.id, 0) is not None)
        dead = [each.id for each in (*links.waits_for.first, *links.needed_by.first) if each.status == "dead"]
        found = broker.ledger.find(dead).values() if dead else ()
        stalled = frozenset(each.id for each in found if shown_status(each) == "stalled")
        waits_for, needed_by = (_with_statuses(broker, each) for each in (links.waits_for, links.needed_by))
        cause = None if links.cause is None else broker.ledger.job(links.cause.id)
    except BrokerError as error:
        return FlowPlace(trouble=str(error) if is_member else None)
    links = replace(links, waits_for=waits_for, needed_by=needed_by)
    return FlowPlace(links, cause=cause, stalled=stalled, has_picture=True)


def find_pending(broker: Broker, ids: Collection[str]) -> set[str]:
    """Return those of these jobs that are known to be pending."""
    with suppress(BrokerError):
        # Reading RabbitMQ's ledger can take long.
        if ids and (broker.capabilities.is_ledger_exact or broker.flows.summary().pending_jobs):
            return {job_id for job_id, job in broker.ledger.find(ids).items() if job.status == "pending"}
    return set()


def _with_statuses(broker: Broker, jobs: Neighbours) -> Neighbours:
    """Ask the ledger whether the listed jobs that have been released are delayed, ready or running."""
    found = [broker.ledger.job(each.id) if each.status == "ready" else None for each in jobs.first]
    pairs = zip(jobs.first, found, strict=True)
    return replace(jobs, first=[each if info is None else replace(each, status=info.status) for each, info in pairs])
