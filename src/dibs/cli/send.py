"""`dibs send`: publish raw messages."""

import argparse
import sys

from dibs.app import Dibs
from dibs.cli.input.amounts import read_seconds
from dibs.cli.input.arguments import add_broker, has_terminal, open_app, read_queue
from dibs.cli.input.lines import read_lines
from dibs.cli.output.printing import tell
from dibs.client.enqueuer import Enqueuer
from dibs.errors import DibsError, UsageError
from dibs.model.options import Options
from dibs.text.commands import command
from dibs.text.escaping import trimmed

#: Lines per commit or round trip.
_BATCH = 500
#: Input without line ends must not fill the memory.
_LONGEST_LINE = 128 * 1024 * 1024

DESCRIPTION = """\
Publish raw messages, one per TEXT, and print their ids. Without --app, a
missing queue is created.

--stdin sends lines as they arrive, without their line ends, and skips blank
lines. The input must be UTF-8, or UTF-16 or UTF-32 with a byte order mark.
After an error, dibs reports the last line that it sent. A TEXT of "-" is an
ordinary message.
"""
EPILOG = """\
examples:
  dibs send task_queue "First message" "Second message"
  dibs send task_queue --stdin < lines.txt
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("queue", type=read_queue, metavar="QUEUE", help="the queue to publish to")
    parser.add_argument("texts", nargs="*", default=[], metavar="TEXT", help="message bodies")
    parser.add_argument("--stdin", action="store_true", help="send one message per line of standard input")
    parser.add_argument(
        "--delay", type=read_seconds, metavar="SECONDS", help="delay before the messages are delivered"
    )
    add_broker(parser)
    parser.set_defaults(refuse=parser.error)


def run(options: argparse.Namespace) -> int:
    """Publish the messages and print their ids."""
    if options.stdin == bool(options.texts):
        options.refuse("give either TEXT or --stdin")
    with open_app(options, enqueues=True) as app:
        if not options.app:
            app.queue(options.queue)
        if options.stdin:
            _send_lines(app, options)
        for text in options.texts:
            tell(app.send(options.queue, text, delay=options.delay))
    if "-" in options.texts and not has_terminal():
        instead = command(
            "send", options.queue, stdin=True, delay=options.delay, app=options.app or None, url=options.url
        )
        print(f"dibs: Sent '-' as text. To send the lines of standard input, use: {instead}", file=sys.stderr)
    return 0


def _send_lines(app: Dibs, options: argparse.Namespace) -> None:
    if sys.stdin is None:
        raise UsageError("--stdin: standard input is closed.")
    sending = Options(queue=options.queue, delay=options.delay)
    done = 0
    try:
        for lines in read_lines(sys.stdin.fileno(), longest=_LONGEST_LINE):
            for start in range(0, len(lines), _BATCH):
                batch = lines[start : start + _BATCH]
                if ids := Enqueuer(app).send_raw(filter(trimmed, batch), sending):
                    tell("\n".join(ids))
                done += len(batch)
    except DibsError, KeyboardInterrupt:
        if done:
            print(f"dibs: Sent standard input up to line {done}.", file=sys.stderr)
        raise
