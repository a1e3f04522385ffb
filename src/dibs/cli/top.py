"""`dibs top`: watch queues, workers and failures live."""

import argparse
import sys

from dibs.cli.input.amounts import read_interval
from dibs.cli.input.arguments import add_broker, add_terms, open_app
from dibs.cli.output.formatting import room_for
from dibs.errors import UsageError
from dibs.operations.tag_search import parse_terms
from dibs.system.console import CAN_READ_KEYS
from dibs.tools.top.cells import unstyled
from dibs.tools.top.drawing import draw_once
lazy from dibs.tools.top.live import Live, peek
lazy from dibs.tools.top.terminal import Terminal, can_be_drawn_on

#: The default seconds between two polls.
_INTERVAL = 1.0

DESCRIPTION = """\
Watch queues, workers, running jobs and the latest failures live. You can pause
a queue, cancel a job and replay a dead letter. Press ? for the keys and q to
quit. The command needs Linux or macOS.

During a search by tag, the 50 newest matching jobs replace the failures.

In a pipe, or if TERM is "dumb" or not set, the command measures for 1.5
seconds, prints one snapshot and exits. NO_COLOR turns colours off.
"""
EPILOG = """\
keys:
  Tab, 1 2 3     switch between queues, workers and failures
  Up, Down, j k  select a row; also PgUp, PgDn, Home and End
  p              pause or resume the selected queue
  c              cancel the selected job
  r              replay the selected dead letter
  /              search jobs by tag; Esc ends the search
  y              confirm; any other key declines

columns (rates cover about six seconds; a dash means unknown):
  done, failed  runs per second
  change        growth of the ready count per second
  consumers     the queue's workers or, without any, the broker's count
  slots         busy slots and all slots

failures:
  dead   the job is a dead letter
  retry  the job will be retried
  lost   the job's worker died, and the job will run again
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_terms(parser)
    parser.add_argument(
        "--interval", type=read_interval, default=_INTERVAL, metavar="SECONDS",
        help=f"refresh interval (default: {_INTERVAL:g})",
    )  # fmt: skip
    add_broker(parser)


def run(options: argparse.Namespace) -> int:
    """Show the screen until the user quits, or print it once."""
    if not CAN_READ_KEYS:
        raise UsageError("dibs top needs Linux or macOS, so use dibs dashboard or dibs queues --watch.")

    tags = parse_terms(options.terms)
    with open_app(options) as app:
        if can_be_drawn_on():
            with Terminal(sys.stdout) as terminal:
                Live(app, tags, options.interval, terminal).run()
        else:
            view = peek(app, tags)
            print(*map(unstyled, draw_once(view, room_for())), sep="\n")
    return 0
