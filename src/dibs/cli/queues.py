"""`dibs queues`: list queues with their job counts."""

import argparse
import json
import sys
import time
from collections.abc import Collection, Sequence
from typing import Any

from msgspec import to_builtins

from dibs.app import Dibs
from dibs.cli.input.amounts import read_interval
from dibs.cli.input.arguments import add_broker, add_json, find_queues, open_app, read_queue
from dibs.cli.output.formatting import describe_pause
from dibs.cli.output.location import describe_broker
from dibs.cli.output.printing import print_json, table
from dibs.operations.reports.forecast import forecast_queues
from dibs.operations.reports.status import gather_app_status
from dibs.system.console import accepts_escapes
from dibs.text.commands import command
from dibs.text.spelling import did_you_mean

#: The default seconds between two polls.
_INTERVAL = 2.0

DESCRIPTION = """\
List the queues with their numbers of ready, running, delayed and dead jobs,
and of consumers. "-" means that the broker cannot count it. The column
"pending" appears while jobs wait for other jobs of their flow. On SQLite and
PostgreSQL, "delayed" includes them.

While jobs are ready, a forecast says when the queue will be empty, or how fast
it grows, if its current rates continue. It needs about a minute of data.

SQLite and PostgreSQL list all queues. RabbitMQ cannot list them, so the names
come from the command line and the app, or else from the ledger.
"""
EPILOG = """\
JSON output (an array; with --watch, one array per line):
  name, is_paused                the queue
  ready, running, delayed, dead  numbers of jobs, or null
  pending                        jobs that wait for their inputs, or null
  consumers                      the number of consumers
  forecast                       trend (shrinks, grows, steady, empty, paused,
                                 no-worker or unknown), text, empty_in
                                 (seconds), arriving and ending (jobs per
                                 second), and more_slots; null if unknown
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "names", nargs="*", type=read_queue, metavar="QUEUE", help="more queues to show (RabbitMQ cannot list them)"
    )
    parser.add_argument(
        "--watch", nargs="?", type=read_interval, const=_INTERVAL, metavar="SECONDS",
        help=f"refresh at this interval (default: {_INTERVAL:g})",
    )  # fmt: skip
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the table, once or repeatedly."""
    with open_app(options) as app:
        names = find_queues(app, options.names)
        found = _read(app, names)
        _report_missing(app, {row["name"] for row in found}, options)
        if options.watch is not None:
            _watch(app, names, options)
        lines = [] if options.json else _lines(app, describe_broker(app), found)
    if options.json:
        print_json(found)
    else:
        print(*lines, sep="\n")
    return 0


def _report_missing(app: Dibs, shown: set[str], options: argparse.Namespace) -> None:
    for name in sorted(app.queue_names.union(options.names) - shown):
        doctor = command("doctor", name, app=options.app or None, url=options.url)
        hint = "" if name in app.queue_names else did_you_mean(name, shown)
        print(f"dibs: Queue {name!r} is missing or unavailable.{hint} For the cause, run: {doctor}", file=sys.stderr)


def _watch(app: Dibs, names: Collection[str], options: argparse.Namespace) -> None:
    """Print the table until interrupted: in place at a terminal, or else one below the other."""
    is_terminal = accepts_escapes(sys.stdout)
    is_first = True
    while True:
        found = _read(app, names)
        if options.json:
            print(json.dumps(found), flush=True)
        elif is_terminal:
            lines = [
                f"{line}\x1b[K" for line in _lines(app, f"{describe_broker(app)}  {time.strftime('%H:%M:%S')}", found)
            ]
            print("\x1b[2J" * is_first + "\x1b[H" + "\n".join(lines) + "\n\x1b[J", end="", flush=True)
        else:
            print(*[""] * (not is_first), *_lines(app, describe_broker(app), found), sep="\n", flush=True)
        is_first = False
        time.sleep(options.watch)


def _lines(app: Dibs, location: str, found: Sequence[dict[str, Any]]) -> list[str]:
    rows = [dict(row) for row in found]
    is_any_paused = any(row["is_paused"] for row in found)
    is_any_pending = any(row["pending"] for row in found)
    # The other columns already show these.
    has_forecast = any(row["forecast"]["trend"] not in {"empty", "paused", "no-worker"} for row in found)
    for row in rows:
        is_paused, forecast = row.pop("is_paused"), row.pop("forecast")
        if not is_any_pending:
            del row["pending"]
        if is_any_paused:
            row["state"] = "paused" if is_paused else ""
        if has_forecast:
            row["forecast"] = forecast["text"]
    return [location, *table(rows, "no queues"), *map(describe_pause, app.control.paused_tasks())]


def _read(app: Dibs, names: Collection[str]) -> list[dict[str, Any]]:
    """Return each queue's counts and forecast, as JSON values."""
    status = gather_app_status(app, names)
    forecasts = forecast_queues(app.broker, status)
    return [to_builtins(queue) | {"forecast": to_builtins(forecasts[queue.name])} for queue in status.queues]
