"""`dibs pause` and `dibs resume`: stop and restart the delivery of a queue's jobs."""

from __future__ import annotations

import argparse

from dibs.cli.arguments import add_broker, open_app, read_queue, tell
from dibs.cli.filters import warn_if_unknown
from dibs.model.names import check_queue_name

_DESCRIPTION = """\
Stop all workers from taking jobs from these queues. Running jobs continue, and
producers can still enqueue. The pause survives restarts of workers and the
broker, until you run dibs resume
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add both commands to the command line."""
    pause = commands.add_parser("pause", help="pause queues", description=_DESCRIPTION)
    resume = commands.add_parser(
        "resume", help="resume paused queues", description="Let workers take jobs from these queues again."
    )
    for parser, is_pause in ((pause, True), (resume, False)):
        parser.add_argument("queues", nargs="+", type=read_queue, metavar="QUEUE", help="queue names")
        add_broker(parser)
        parser.set_defaults(run=run, is_pause=is_pause)


def run(options: argparse.Namespace) -> int:
    """Do it, and say so for each."""
    for name in options.queues:
        check_queue_name(name)
    with open_app(options) as app:
        names = list(dict.fromkeys(options.queues))
        known = {info.name: info.is_paused for info in app.control.queues(*names, workers=())}
        for name in names:
            warn_if_unknown("queue", name, known)
            if options.is_pause:
                app.control.pause(name)
                tell(f"paused {name}" + " (there is no such queue yet)" * (name not in known))
            else:
                app.control.resume(name)
                tell(f"resumed {name}" if known.get(name) else f"{name} was not paused")
    return 0
