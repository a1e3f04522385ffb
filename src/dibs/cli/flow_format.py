"""Formats a job's place in its flow for `dibs job`, and the other jobs that a command changes."""

from __future__ import annotations

import sys
from collections.abc import Callable

from dibs.brokers.flows.contract import Neighbours
from dibs.ledger.job_info import JobInfo
from dibs.operations.actions import impact
from dibs.operations.flows.place import FlowPlace
from dibs.text.logformat import one_line


def flow_lines(place: FlowPlace, job: JobInfo, command: Callable[..., str]) -> list[str]:
    """Return the sections about the flow. `command` builds a command line for the same broker."""
    lines = ["", f"To see its whole flow: {command('flows', job.id)}"] if place.has_picture else []
    if (links := place.links) is None:
        return lines
    if (cause := links.cause) is not None:
        queue = place.cause and place.cause.queue
        lines += [
            "",
            "cause:",
            f"  {cause.id}  {cause.task}  {one_line(cause.detail)}",
            f"  To continue the flow: {command('dead replay', cause.id, q=queue)}",
            f"  To give up this job:  {command('cancel', job.id)}",
        ]
    inputs = "waits for" if job.status == "pending" or cause is not None else "waited for"
    return [*lines, *_section(place, inputs, links.waits_for), *_section(place, "needed by", links.needed_by)]


def _section(place: FlowPlace, title: str, jobs: Neighbours) -> list[str]:
    if not jobs.first:
        return []
    lines = ["", f"{title}:"]
    if jobs.total > 1:
        lines += [f"  {task}: {counts}" for task, counts in place.count_by_task(jobs).items()]
    lines += [f"  {place.status_of(each):9}  {each.id}  {each.task}" for each in jobs.first]
    if more := jobs.total - len(jobs.first):
        lines.append(f"  and {more:,} more")
    return lines


def print_others(action: str, others: int | None) -> None:
    """Say how many other jobs an action changes, if any. It goes to stderr, because scripts read the answer."""
    if others != 0:
        sys.stdout.flush()
        print(f"dibs: {impact.as_sentence(action, others)}", file=sys.stderr)
