"""A job's place in its flow, as the command line and the dashboard show it."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.flows.contract import Links, Neighbours
from dibs.errors import BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.headers import FLOW


class FlowPlace(msgspec.Struct, frozen=True):
    """What is known about a job's flow."""

    #: None if the job is in no flow, if its flow has finished, or if the broker did not answer.
    links: Links | None = None
    #: Why the broker did not answer.
    trouble: str | None = None
    #: The dead letter that a stalled job depends on.
    cause: JobInfo | None = None


def read_place(broker: Broker, job: JobInfo) -> FlowPlace:
    """Return what a job waits for, and what waits for it. Jobs outside flows cost no query."""
    is_member = FLOW in job.tags or job.status == "pending" or job.reason == "dependency"
    if not (is_member or job.is_private):  # a private job shows no tags
        return FlowPlace()
    try:
        if (links := broker.flows.links(job.id)) is None:
            return FlowPlace()
        waits_for, needed_by = (_with_statuses(broker, each) for each in (links.waits_for, links.needed_by))
        cause = None if links.cause is None else broker.ledger.job(links.cause.id)
    except BrokerError as error:
        return FlowPlace(trouble=str(error) if is_member else None)
    return FlowPlace(replace(links, waits_for=waits_for, needed_by=needed_by), cause=cause)


def find_pending(broker: Broker, ids: Collection[str]) -> set[str]:
    """Return those of these jobs that are known to be pending."""
    with suppress(BrokerError):
        # Reading RabbitMQ's ledger can take long.
        if ids and (broker.capabilities.is_ledger_exact or broker.flows.summary().pending_jobs):
            return {job_id for job_id, job in broker.ledger.find(ids).items() if job.status == "pending"}
    return set()


def count_by_task(jobs: Neighbours) -> dict[str, str]:
    """Return a text such as "2 dead, 7 done" for each task. Delayed, ready and running jobs count as "enqueued"."""
    parts: dict[str, list[str]] = {}
    for count in jobs.counts:
        status = "enqueued" if count.status == "ready" else count.status
        parts.setdefault(count.task, []).append(f"{count.jobs:,} {status}")
    return {task: ", ".join(each) for task, each in parts.items()}


def _with_statuses(broker: Broker, jobs: Neighbours) -> Neighbours:
    """Ask the ledger whether the listed jobs that have been released are delayed, ready or running."""
    found = [broker.ledger.job(each.id) if each.status == "ready" else None for each in jobs.first]
    pairs = zip(jobs.first, found, strict=True)
    return replace(jobs, first=[each if info is None else replace(each, status=info.status) for each, info in pairs])
