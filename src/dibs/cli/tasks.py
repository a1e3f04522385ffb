"""`dibs tasks`: show which tasks took the run time."""

import argparse
import datetime as dt
from collections.abc import Iterator
from typing import Any

from msgspec import to_builtins

from dibs.cli.input.arguments import add_broker, add_json, add_range, open_app, typed_range
from dibs.cli.output.catching_up import catching_up, warn_if_incomplete
from dibs.cli.output.formatting import clock, count, iso, span
from dibs.cli.output.location import describe_broker
from dibs.cli.output.printing import print_json, print_table
from dibs.ledger.task_sums import OTHER, TaskReport, TaskStats
from dibs.model.parsing.ranges import Range
from dibs.text.commands import command
from dibs.text.escaping import visible

DESCRIPTION = """\
Show the runs of each task in a range of time, the largest run time first.
"change" compares a task's run time with the period of the same length before.
The range is rounded outwards: to minutes for the last two days, and to hours
for the last thirty. A run is counted a few seconds after it has ended.
"""
EPILOG = """\
examples:
  dibs tasks
  dibs tasks --from 02:00 --to 03:00

JSON output (times are in UTC, durations are seconds):
  from, to              the range after rounding
  before                the start of the period before; null if it is too old
  tasks                 task, runs, failed, ran, share, median, p95 of each
  tasks[].before        the same for the period before, or null
  tasks[].change        0.5 is 50 % more run time than before; or null
  releases              name, at and is_return of each value of DIBS_RELEASE
  missing               runs that no task's figures include
"""
#: The default length of the range, in seconds.
_DEFAULT = 3600
#: The tasks and the releases that are printed without `--all`.
_MOST_TASKS, _MOST_RELEASES = 30, 10


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_range(parser, "an hour before the end")
    parser.add_argument("--all", action="store_true", help=f"list every task, not only the first {_MOST_TASKS}")
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the table."""
    asked = typed_range(options, _DEFAULT)
    with open_app(options) as app, catching_up(app.broker.ledger):
        report = app.control.tasks(since=asked.since, until=asked.until)
        warn_if_incomplete(app, report.start)
        location = describe_broker(app)
    if options.json:
        print_json(_as_json(report))
        return 0
    print(location)
    if report.start == report.end:
        print(f"No sums {asked.describe()}: they are kept for 30 days.")
        return 0
    shown = asked._replace(start=report.start, end=report.end)
    print(f"Runs {shown.describe()}")
    if report.start > asked.start:
        print("The range starts later than asked, because sums are kept for 30 days.")
    tasks = report.tasks if options.all else report.tasks[:_MOST_TASKS]
    print_table([_row(stats, report) for stats in tasks], "No run has ended in this range.")
    for line in (*_remarks(report, options), *_next_steps(report, shown, options)):
        print(line)
    return 0


def _as_json(report: TaskReport) -> dict[str, Any]:
    return {
        "from": iso(report.start, dt.UTC),
        "to": iso(report.end, dt.UTC),
        "before": iso(report.before, dt.UTC),
        "tasks": to_builtins(report.tasks),
        "releases": [to_builtins(release) | {"at": iso(release.at, dt.UTC)} for release in report.releases],
        "missing": report.missing,
    }


def _row(stats: TaskStats, report: TaskReport) -> dict[str, Any]:
    is_new = stats.before is None and report.before is not None
    return {
        "task": stats.task,
        "runs": stats.runs,
        "failed": stats.failed,
        "time": _span(stats.ran),
        "share": f"{stats.share:.0%}",
        "change": "new" if is_new else None if stats.change is None else f"{round(stats.change * 100):+}%",
        "median": _span(stats.median),
        "p95": _span(stats.p95),
        "p95 before": None if stats.before is None else _span(stats.before.p95),
    }


def _span(seconds: float | None) -> str:
    return span(None if seconds is None else round(seconds * 1000))


def _remarks(report: TaskReport, options: argparse.Namespace) -> Iterator[str]:
    if not options.all and (more := len(report.tasks) - _MOST_TASKS) > 0:
        yield f"{count(more, 'more task is', 'more tasks are')} listed with --all."
    releases = report.releases if options.all else report.releases[-_MOST_RELEASES:]
    if more := len(report.releases) - len(releases):
        yield f"{count(more, 'earlier release is', 'earlier releases are')} listed with --all."
    for release in releases:
        verb = "returned" if release.is_return else "started"
        yield f"Release {' '.join(visible(release.name).split())} {verb} at {clock(release.at).partition('.')[0]}."
    if report.missing:
        missing = count(report.missing, "run is", "runs are")
        yield f"At least {missing} missing. A killed worker loses those of its last seconds."


def _next_steps(report: TaskReport, shown: Range, options: argparse.Namespace) -> Iterator[str]:
    broker = {"app": options.app, "url": options.url}
    start, end = shown.as_typed()
    within = {"from": start, "to": end if options.end else None, **broker}
    if not report.tasks:
        yield f"Look further back: {command('tasks', **{'from': '30d'}, **broker)}"
        yield f"See whether workers run: {command('status', **broker)}"
        return
    if (first := report.tasks[0]).runs and first.task != OTHER:
        yield f"List the first task's jobs: {command('jobs', task=first.task, **within)}"
    if any(stats.failed for stats in report.tasks):
        yield f"See what failed: {command('errors', **within)}"
