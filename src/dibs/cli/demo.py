"""`dibs demo`: watch three workers share jobs while one is killed."""

from __future__ import annotations

import argparse

_DESCRIPTION = """\
Run jobs on three workers, and kill one worker in the middle of a job. The demo
ends with a timeline and the numbers of jobs that were sent, done, lost and run
twice. The exit code is 1 if a guarantee was broken.

With --url the demo leaves empty queues in the namespace dibs-demo. Use a
direct URL for PostgreSQL: behind a transaction pooler, the killed worker's job
moves only after 15 seconds, which the demo reports as too late.
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command to the command line."""
    parser = commands.add_parser(
        "demo", help="watch three workers share jobs while one is killed", description=_DESCRIPTION
    )
    parser.add_argument("--url", help="broker URL (default: a temporary SQLite file)")
    parser.set_defaults(run=run)


def run(options: argparse.Namespace) -> int:
    """Run the demo."""
    from dibs.tools.demo.scenario import run_demo  # noqa: PLC0415

    return run_demo(options.url)
