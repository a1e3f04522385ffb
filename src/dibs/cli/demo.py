"""`dibs demo`: watch three workers share jobs while one is killed."""

import argparse

from dibs.tools.demo.scenario import run_demo

DESCRIPTION = """\
Run jobs on three workers, and kill one worker in the middle of a job. Another
worker continues that job from its checkpoint. On RabbitMQ it starts over,
because it has run for less than five seconds.

The demo ends with a timeline, the work that was repeated, and the numbers of
jobs that were sent, done, lost and run twice. The exit code is 1 if a
guarantee was broken.

With --url the demo leaves empty queues in the namespace dibs-demo. Use a
direct URL for PostgreSQL: behind a transaction pooler, the killed worker's job
moves only after 15 seconds, which the demo reports as too late.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("--url", help="broker URL (default: a temporary SQLite file)")


def run(options: argparse.Namespace) -> int:
    """Run the demo."""
    return run_demo(options.url)
