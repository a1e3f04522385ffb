"""`dibs stack`: show the Python stack of a running job."""

import argparse
import datetime as dt
import sys

import msgspec

from dibs.cli.input.arguments import add_broker, add_json, open_app
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import iso, span
from dibs.cli.output.printing import print_json
from dibs.ledger.stack import JobStack, format_stack
from dibs.text.commands import command
from dibs.text.escaping import visible

DESCRIPTION = """\
Show the Python stack of a running job, with the innermost call last. The
request goes through the broker, so it works from any machine. The job keeps
running. Variables are never shown, and a private job shows no stack.

The exit code is 1 if there is no stack. The message says why.
"""
EPILOG = """\
JSON output (times are in UTC):
  id, task, worker  the job, and host:pid of its worker
  started, at       when the run began, and when the stack was taken
  frames            outermost first: file, line, function and code of each
  note              why there is no stack, or what is special about it
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("id", metavar="ID", help="the job id")
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the stack, or why there is none."""
    with open_app(options) as app, catching_up(app.broker.ledger):
        stack = app.control.stack(options.id)
    next_step = command("cancel" if stack.frames else "job", stack.id, app=options.app, url=options.url)
    if options.json:
        print_json(msgspec.to_builtins(stack) | {"started": iso(stack.started, dt.UTC), "at": iso(stack.at, dt.UTC)})
    elif stack.frames:
        print(visible(f"{_page(stack)}\n\nTo stop the job, run: {next_step}"))
    else:
        print(visible(f"dibs: No stack. {stack.note} For the job's history, run: {next_step}"), file=sys.stderr)
    return 0 if stack.frames else 1


def _page(stack: JobStack) -> str:
    running = span((stack.at or 0) - (stack.started or 0))
    head = f"Job {stack.id} ({stack.task or 'no task'}) has been running for {running} on {stack.worker}."
    return "\n".join([head, *filter(None, [stack.note]), "", format_stack(stack.frames)])
