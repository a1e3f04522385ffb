"""`dibs retry`: start the jobs that wait for a retry now."""

from __future__ import annotations

import argparse
from typing import Any

from dibs.cli.arguments import add_broker, add_json, add_terms, open_app, print_json
from dibs.cli.filters import add_error, known_tasks, resolve_task, warn_if_unknown, warn_of_tags
from dibs.client.terms import parse_terms
from dibs.errors import UsageError
from dibs.text.commands import command

_DESCRIPTION = """\
Start the jobs that wait for a retry now, as after an outage has ended. Each
keeps its attempt number. Select them by filters, or with --all. --error refers
to a job's last error.

A job that was enqueued with a delay is not changed, nor is a job that waits
for its paused task. For dead letters, use dibs dead replay

RabbitMQ cannot take a job out of its delay, so the command fails there.
"""
_EPILOG = """\
JSON output:
  retried  the number of jobs
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "retry", help="start jobs that wait for a retry now", description=_DESCRIPTION, epilog=_EPILOG
    )
    add_terms(parser)
    parser.add_argument("-q", "--queue", metavar="QUEUE", help="only this queue")
    parser.add_argument("--task", metavar="TASK", help="only this task, by its full or short name")
    add_error(parser)
    parser.add_argument("--all", action="store_true", help="every job that waits for a retry")
    add_broker(parser)
    add_json(parser)
    parser.set_defaults(run=run)


def run(options: argparse.Namespace) -> int:
    """Do it, and print the number of jobs."""
    with open_app(options) as app:
        given = {name: getattr(options, name) for name in ("queue", "task", "error")}
        filters: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
        if options.terms:
            filters["tags"] = parse_terms(options.terms)
        if options.all == bool(filters):
            raise UsageError(
                "Select jobs by filter (TAG=VALUE, --queue, --task, --error), or with --all"
                + (", but not both." if options.all else ".")
            )
        if app.broker.capabilities.counts_held:  # otherwise the refusal must not wait for the ledger
            if options.task and options.task not in app.tasks:
                filters["task"] = resolve_task(options.task, known_tasks(app, options.task))
            if options.queue:
                warn_if_unknown("queue", options.queue, app.queue_names | app.broker.ledger.queues())
        retried = app.control.retry(all=options.all, **filters)
        if not retried:
            warn_of_tags(app, filters.get("tags", {}))
    where = {"app": options.app or None, "url": options.url}
    if options.json:
        print_json({"retried": retried})
    elif retried:
        print(f"retried {retried}\nTo see whether they fail again: {command('errors', **where)}")
    else:
        print(f"No matching job waits for a retry. For dead letters, see: {command('dead', **where)}")
    return 0
