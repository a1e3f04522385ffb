"""`dibs purge`: delete the waiting jobs of a queue."""

from __future__ import annotations

import argparse
import sys

from dibs.cli.arguments import DECLINED, add_broker, add_yes, confirm, open_app, read_queue
from dibs.cli.filters import suggesting_queues
from dibs.cli.flow_format import print_others
from dibs.operations import audit, reach
from dibs.text.escaping import visible

_DESCRIPTION = """\
Delete the ready or the delayed jobs of a queue. Running jobs and dead letters
stay. RabbitMQ cannot purge delayed jobs.

The jobs of a flow that need a deleted job are cancelled. The command says how
many those are.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's help and options."""
    parser.description = _DESCRIPTION
    parser.add_argument("queue", type=read_queue, metavar="QUEUE", help="the queue to purge")
    parser.add_argument(
        "--state", choices=["ready", "delayed"], default="ready", help="the jobs to delete (default: ready)"
    )
    add_broker(parser)
    add_yes(parser)
    parser.set_defaults(run=run)


def run(options: argparse.Namespace) -> int:
    """Ask, purge, and say how many."""
    with open_app(options) as app, suggesting_queues(app.broker, [options.queue]):
        if not options.yes:
            print_others("purge", reach.of_purge(app.broker, options.queue, [options.state]))
        if not confirm(options, f"Delete every {options.state} message of {options.queue} at {app.broker.location}?"):
            return DECLINED
        print(f"purged {app.control.purge(options.queue, state=options.state)}")
        print_others("purge", audit.others("purge"))
        if options.state == "ready" and (pauses := app.control.paused_tasks()):
            tasks = visible(", ".join(pause.task for pause in pauses))
            print(f"dibs: The jobs of paused tasks ({tasks}) count as delayed, and were not purged.", file=sys.stderr)
    return 0
