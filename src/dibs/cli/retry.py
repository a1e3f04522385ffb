"""`dibs retry`: start delayed jobs now."""

import argparse
import functools
from collections.abc import Callable
from typing import Any

from dibs.app import Dibs
from dibs.cli.input.arguments import add_broker, add_json, open_app
from dibs.cli.input.filters import (
    add_error,
    add_ids_or_terms,
    known_tasks,
    raise_if_unknown,
    resolve_task,
    separate_ids,
    warn_if_unknown,
    warn_of_tags,
)
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import count
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_json, print_note
from dibs.errors import UsageError
from dibs.ledger.job_info import JobInfo, SelectedJob
from dibs.model.selection import Terms
from dibs.operations.actions.retry_now import retry
from dibs.operations.limits import read_blockers
from dibs.operations.reports.waits import describe_remedy, find_pauses
from dibs.text.commands import command

DESCRIPTION = """\
Start delayed jobs now, as after an outage has ended. Each keeps its attempt
number. A job that you name by id may wait for a retry, a delay or a debounce.
Filters and --all select only retries. --error refers to a job's last error.

Limits and pauses still apply. A job behind a paused key, task or queue does
not count as retried, and the command says how to end that pause. For dead
letters, use dibs dead replay

On RabbitMQ, only a job with keys or in a flow can start early. For any other
job, or an unknown id, the exit code is 2, after the rest has been retried.
"""
EPILOG = """\
JSON output:
  retried  the number of jobs whose delay has ended, and that no pause holds
  paused   the number of selected jobs that stay behind a pause
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_ids_or_terms(parser)
    parser.add_argument("-q", "--queue", metavar="QUEUE", help="only this queue")
    parser.add_argument("--task", metavar="TASK", help="only this task, by its full or short name")
    add_error(parser)
    parser.add_argument("--all", action="store_true", help="every job that waits for a retry")
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """End the delays, and say which jobs still wait and why."""
    suggest = functools.partial(command, app=options.app or None, url=options.url)
    with open_app(options) as app:
        ids, tags = separate_ids(app, options.ids)
        with catching_up(app.broker.ledger):
            retries = retry(app.broker, ids, _read_filters(app, options, ids, tags), is_all=options.all)
        named = app.broker.ledger.find(ids) if ids else {}
        changed = {job.id for job in retries.changed}
        ready = {job.id: SelectedJob.of(job) for job in named.values() if job.status == "ready"}
        pauses = find_pauses(
            app.broker, (ready | {job.id: job for job in retries.changed + retries.delayed}).values()
        )
        paused = set[str]().union(*pauses.values())
        retried = len(changed - paused)
        if options.json:
            print_json({"retried": retried, "paused": len(paused)})
        elif ids or changed or retries.delayed:
            print(f"retried {retried}")
            if retried and not ids:
                print(f"To see whether they fail again: {suggest('errors')}")
        else:
            print(f"No matching job waits for a retry. For dead letters, see: {suggest('dead')}")
            print_broker(app, options)
        if not (changed or retries.delayed):
            warn_of_tags(app, tags)
        if ended := len(changed & paused):
            print_note(f"Ended the delay of {count(ended, 'job', 'jobs')} that a pause still holds.")
        for pause, held in pauses.items():
            jobs = count(len(held), "job stays", "jobs stay")
            print_note(f"{jobs} behind the pause of {pause.kind} {pause.name}. To end it: {pause.remedy(suggest)}")
        for job in named.values():
            if job.id not in paused:
                _explain_job(app, job, suggest, is_changed=job.id in changed)
        raise_if_unknown(app, [job_id for job_id in ids if job_id not in named])
        retries.raise_if_refused(app.broker)
    return 0


def _read_filters(app: Dibs, options: argparse.Namespace, ids: list[str], tags: Terms) -> dict[str, Any]:
    given = {"queue": options.queue, "task": options.task, "error": options.error, "tags": tags or None}
    filters = {name: value for name, value in given.items() if value is not None}
    ways = [bool(ids), bool(filters), options.all].count(True)
    if ways != 1:
        raise UsageError(
            "Select jobs by id, by filter (TAG=VALUE, --queue, --task, --error), or with --all"
            + (", but only in one of these ways." if ways else ".")
        )
    if options.task and options.task not in app.tasks:
        filters["task"] = resolve_task(options.task, known_tasks(app, options.task))
    if options.queue:
        warn_if_unknown("queue", options.queue, app.queue_names | app.broker.ledger.queues())
    return filters


def _explain_job(app: Dibs, job: JobInfo, suggest: Callable[..., str], *, is_changed: bool) -> None:
    blockers = [blocker for blocker in read_blockers(app.broker, job) or () if blocker.reason != "turn"]
    for blocker in blockers:
        cause = f"limit {blocker.name}" if blocker.kind == "limit" else "its unique key"
        print_note(f"Job {job.id} still waits for {cause}. {describe_remedy(blocker, suggest)}")
    if is_changed or blockers:
        return
    if job.status == "pending" or job.reason == "dependency":
        print_note(f"Job {job.id} waits for other jobs of its flow. To see them: {suggest('job', job.id)}")
    elif job.status == "dead":
        print_note(f"Job {job.id} is dead. To run it again: {suggest('dead replay', job.id, q=job.queue)}")
    elif job.status == "delayed":
        print_note(f"Job {job.id} stays delayed.")
    else:
        print_note(f"Job {job.id} has no delay: it is {job.status}.")
