"""`dibs resume`: ends a pause. It shares its options and its code with `dibs pause`."""

import argparse

from dibs.cli.pause import add_options

DESCRIPTION = """\
Let workers start the jobs of these queues, or of one task, again. On RabbitMQ,
the jobs of a task can take 30 seconds to start.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_options(parser, is_pause=False)
