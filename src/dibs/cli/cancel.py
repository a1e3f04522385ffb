"""`dibs cancel`: cancel waiting or running jobs."""

import argparse
import sys
from functools import partial

from dibs.app import Dibs
from dibs.brokers.contract import CancelAnswer
from dibs.cli.input.arguments import DECLINED, add_broker, add_yes, confirm_removal, open_app
from dibs.cli.input.filters import (
    add_filters,
    add_ids_or_terms,
    raise_if_unknown,
    read_filters,
    read_times,
    separate_ids,
    warn_of_tags,
)
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import count
from dibs.cli.output.job_format import print_others
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_note
from dibs.errors import UsageError
from dibs.ledger.job_info import ENDED, STATUSES, JobInfo, JobSelection
from dibs.model.selection import Terms
from dibs.operations.actions import audit
from dibs.operations.actions.cancelling import BulkCancel, describe_tasks, leave_out_requested
from dibs.operations.arguments import ArgumentNames
from dibs.operations.batches import raise_if_gap, read_batches, require_values
from dibs.operations.finding import JobSearch
from dibs.operations.flows.place import find_pending
from dibs.text.escaping import visible

_SAID: dict[CancelAnswer, str] = {
    "cancelled": "cancelled",
    "requested": "requested: a worker stops it; if it is running, other jobs of its executor may be restarted",
    "over": "over: the job had already finished",
    "unknown": "unknown",
}
_SAID_IF_PENDING = "requested: it will not run, and stays pending until its running inputs have stopped"
#: The flag of each filter, by its `dest`.
_FLAGS = {
    "states": "--state",
    "queue": "--queue",
    "task": "--task",
    "error": "--error",
    "start": "--from",
    "end": "--to",
    "since": "--since",
}

DESCRIPTION = """\
Cancel jobs. A waiting job will not run. A running job is stopped by its
worker: a coroutine is cancelled, and a function is interrupted. If the job
does not stop, its executor is killed, and the other jobs of that executor are
restarted.

Name the jobs by id, or select unfinished jobs with the filters of dibs jobs.
As there, TAG=VALUE also matches an argument of a job that has no such tag.
If only other tasks declare that tag, or other jobs have it, this needs --task
or --app. With filters, the command counts the jobs of each task and asks
first. It cancels the jobs that it has counted, even if they have failed or
become due since, and no later job. If --state leaves out running, it spares
those that have started.

In a flow, this also cancels the unfinished jobs that the job waits for, and
the jobs that need any of them. The command says how many those are.
dibs-flow=ID cancels a whole flow, including its stalled jobs.

If an id is unknown, or the arguments of a job could not be checked, the other
jobs are still cancelled and the exit code is 2.
On RabbitMQ the answer is always "requested", even for an unknown id.
"""
EPILOG = """\
examples:
  dibs cancel export-8
  dibs cancel tenant=acme --task sync --state delayed

answers:
  cancelled  the job was waiting and will not run
  requested  a worker will stop the job, unless it finishes first; or the job
             is pending, and is cancelled when its running inputs have stopped
  over       the job had already finished
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_ids_or_terms(parser)
    add_filters(parser, [status for status in STATUSES if status not in ENDED])
    add_broker(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> int:
    """Cancel the jobs, and say what happened."""
    flags = {flag: getattr(options, name) for name, flag in _FLAGS.items() if getattr(options, name) is not None}
    require_values(flags)
    if not (options.ids or flags):
        raise UsageError(f"Select jobs by id, or by filter (TAG=VALUE, {', '.join(_FLAGS.values())}).")
    with open_app(options) as app:
        ids, tags = separate_ids(app, options.ids)
        if not ids:
            return _cancel_matching(app, options, tags)
        if tags or flags:
            raise UsageError("Select jobs by id or by filter, but not both. Nothing was changed.")
        _cancel_named(app, ids)
    return 0


def _cancel_named(app: Dibs, ids: list[str]) -> None:
    answers = audit.cancel(app.broker, ids)
    pending = find_pending(app.broker, [job_id for job_id in ids if answers[job_id] == "requested"])
    for job_id in ids:
        if answers[job_id] != "unknown":
            print(f"{visible(job_id)}  {_SAID_IF_PENDING if job_id in pending else _SAID[answers[job_id]]}")
    print_others("cancel", audit.others("cancel"))
    raise_if_unknown(app, [job_id for job_id in ids if answers[job_id] == "unknown"])


def _cancel_matching(app: Dibs, options: argparse.Namespace, tags: Terms) -> int:
    with catching_up(app.broker.ledger):
        filters = read_filters(app, options, tags, read_times(options))
        search = JobSearch(app.broker, ArgumentNames(app.tasks), filters)
        # A script that cancels by tag must not take other tasks' jobs, unless it names the task or the app.
        found = BulkCancel(app.broker, filters, partial(search.read_all, prefers_tags=not options.task))
        print_note(search.note)
        if tags and not app.broker.capabilities.counts_held:
            _warn_of_untagged(app, set(tags), found)
    if not found.jobs:
        raise_if_gap(found.gap, 0)
        warn_of_tags(app, tags, ArgumentNames(app.tasks) if app.tasks or not search.tag_names else None)
        print("No unfinished job matches.")
        print_broker(app, options)
        return 0
    if not options.yes:
        found.jobs, left_out = leave_out_requested(app.broker.ledger, found.jobs)
        print_note(left_out)
        if not found.jobs:
            raise_if_gap(found.gap, 0)
            print("No job is left to cancel.")
            return 0
        print_note(describe_tasks(found.jobs))
        print_others("cancel", found.count_others())
    question = f"Cancel {found.describe()} at {app.broker.location}?"
    if not confirm_removal(options, question, app.broker, found.queues):
        return DECLINED
    _carry_out(found, names_tasks=bool(tags))
    return 0


def _carry_out(found: BulkCancel, *, names_tasks: bool) -> None:
    answers = found.carry_out()
    if answers["cancelled"]:
        print(f"cancelled {answers['cancelled']}")
    if answers["requested"]:
        print(f"requested {answers['requested']}: workers cancel these jobs, unless they finish first")
    if answers["over"]:
        print(f"skipped {answers['over']} that had finished or left the selected state")
    if names_tasks and found.taken:
        print_note(describe_tasks(found.taken))
    print_others("cancel", audit.others("cancel"))
    raise_if_gap(found.gap, answers["cancelled"] + answers["requested"])


def _warn_of_untagged(app: Dibs, names: set[str], found: BulkCancel) -> None:
    """A job in RabbitMQ's own queues gets a tag that a deployment has added only when a worker receives it."""
    arguments = ArgumentNames(app.tasks)

    def count_unknown(jobs: list[JobInfo]) -> int:
        bodies = app.broker.ledger.bodies([job.id for job in jobs])
        known = (
            {*job.tags, *(arguments.name(job.task, bodies.get(job.id)) or ())} for job in jobs if not job.is_private
        )
        return sum(not names <= each for each in known)

    for task in sorted(arguments.tasks_with_tag(names).union(job.task for job in found.jobs if job.task)):
        waiting = read_batches(app.broker.ledger, JobSelection(statuses=frozenset({"ready", "delayed"}), task=task))
        if untagged := sum(map(count_unknown, waiting)):
            text = (
                f"Not selected: {count(untagged, 'queued job', 'queued jobs')} of {task} without tag "
                f"{' or '.join(sorted(names))}. On RabbitMQ, a job gets a new tag only when a worker receives it."
            )
            print(f"dibs: {visible(text)}", file=sys.stderr)
