"""`dibs pause` and `dibs resume`: have no worker take anything of a queue, until it is to."""

from __future__ import annotations

import argparse

from dibs.cli.arguments import add_broker, open_app, read_queue, tell
from dibs.cli.filters import warn_if_unknown
from dibs.model.names import check_queue_name


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add both commands to the command line."""
    pause = commands.add_parser(
        "pause",
        help="have no worker take jobs of a queue",
        description="Have no worker take a job of these queues any more, until dibs resume. What runs goes on, and "
        "jobs can be handed over. It outlives workers and the broker.",
    )
    resume = commands.add_parser("resume", help="end a pause", description="End the pause of these queues.")
    for parser, is_pause in ((pause, True), (resume, False)):
        parser.add_argument("queues", nargs="+", type=read_queue, metavar="QUEUE")
        add_broker(parser)
        parser.set_defaults(run=run, is_pause=is_pause)


def run(options: argparse.Namespace) -> int:
    """Do it, and say so for each."""
    for name in options.queues:
        check_queue_name(name)
    with open_app(options) as app:
        names = list(dict.fromkeys(options.queues))
        known = {info.name: info.is_paused for info in app.broker.queues(app.queue_names | set(names))}
        for name in names:
            warn_if_unknown("queue", name, known)
            if options.is_pause:
                app.broker.pause(name)
                tell(f"paused {name}" + " (there is no such queue yet)" * (name not in known))
            else:
                app.broker.resume(name)
                tell(f"resumed {name}" if known.get(name) else f"{name} was not paused")
    return 0
