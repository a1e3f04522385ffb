"""`dibs errors`: what is failing, in groups."""

import argparse
import datetime as dt
import time
from collections import Counter
from typing import Any

from msgspec.structs import asdict

from dibs.app import Dibs
from dibs.cli.input.arguments import add_broker, add_json, add_range, at_least_one, open_app, typed_range
from dibs.cli.input.filters import add_error, known_tasks, resolve_task
from dibs.cli.output.catching_up import catching_up, warn_if_incomplete
from dibs.cli.output.formatting import age, clock, count, cut, iso, room_for, span
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_json
from dibs.ledger.error_report import ErrorGroup, ErrorReport
from dibs.model.parsing.ranges import Range
from dibs.model.tracebacks import wrapped_names
from dibs.operations.search import search_jobs
from dibs.text.commands import command

_DAY = 86400
#: The rate in the suggested replay.
_PER_SECOND = 20
#: The most jobs of a group whose causes are counted, and the seconds after which the search for them ends.
_SAMPLE, _SAMPLE_TIMEOUT = 100, 0.1
_TIMES = ("first", "last", "began", "released")

DESCRIPTION = """\
Show dead jobs and failed runs in groups, the largest first. A group is a task,
an exception class and the innermost line of your code. Failures without a
traceback, and those of private jobs, are grouped by task and reason.

Pass a group's id as --error to dibs jobs, dibs retry and dibs dead.
"""
EPILOG = """\
examples:
  dibs errors
  dibs errors --from 02:00 --to 03:00 --task send_invoice

JSON output (times are in UTC):
  from, to       the range, widened to whole minutes or hours
  groups         an array of groups
  step           the seconds that each number of "counts" covers
  left_out       the number of groups beyond --limit
  ungrouped      failures without a group, because there were too many groups
  other_letters  dead letters whose groups have no failure in the range

fields of a group:
  id, task, reason      "task" is null for raw messages
  exception             its class, or null
  file, function, line  the innermost frame of your code, or null
  message, job          a recent example; "message" is null for a private job
  dead, retried         deaths, and failed runs that were retried, in the range
  counts                their sum over time, oldest first
  first, last           the first and the last failure in the range
  letters               the dead letters that exist now
  began                 the first known failure, also before the range
  release, released     the newest DIBS_RELEASE then, and its time, or null
  began_with_release    true if it began within ten minutes after that
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_range(parser, "24 hours before the end")
    parser.add_argument("--task", metavar="TASK", help="only this task, by its full or short name")
    add_error(parser)
    parser.add_argument(
        "--limit", type=at_least_one, metavar="N", default=20, help="show at most N groups (default: 20)"
    )
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the groups."""
    asked = typed_range(options, _DAY)
    with open_app(options) as app, catching_up(app.broker.ledger):
        report = _find(app, options, asked)
        warn_if_incomplete(app, report.start)
        is_exact = app.broker.capabilities.is_ledger_exact
        if options.json:
            print_json(_as_json(report))
            return 0
        causes = {group.id: _count_causes(app, group, report) for group in report.groups}
        deployments = [release.at for release in app.broker.ledger.releases()[1:]] if report.groups else []
    shown = asked._replace(start=report.start, end=report.end).describe()
    if report.start == report.end:
        print(f"No errors are known {asked.describe()}. They are kept for 30 days.")
    elif not report.groups:
        kind = "errors" if options.task is None and options.error is None else "matching errors"
        print(f"No {kind} {shown}. To look further back: {_command(options, 'errors', **_further(options))}")
    else:
        print(f"Errors {shown}")
    if not report.groups:
        print_broker(app, options)
    width = room_for()
    for group in report.groups:
        head, *details = _describe(group, causes[group.id], deployments, time.time())
        print("", head, *(f"  {cut(line, width - 2)}" for line in details), sep="\n")
    if notes := _notes(report, options, is_exact=is_exact) + _next_steps(report, options):
        print("", *notes, sep="\n")
    return 0


def _find(app: Dibs, options: argparse.Namespace, asked: Range) -> ErrorReport:
    def read(task: str | None, limit: int | None) -> ErrorReport:
        return app.control.errors(since=asked.since, until=asked.until, task=task, error=options.error, limit=limit)

    if options.task is not None and options.task not in app.tasks:
        failing = [group.task for group in read(None, 1000).groups if group.task]
        options.task = resolve_task(options.task, known_tasks(app, options.task, failing))
    return read(options.task, options.limit)


def _count_causes(app: Dibs, group: ErrorGroup, report: ErrorReport) -> str:
    """Return a line with the exceptions that a group's error wraps in its latest jobs; "" if it wraps none."""
    if ", from " not in (group.message or ""):
        return ""
    page = search_jobs(
        app, limit=_SAMPLE, timeout=_SAMPLE_TIMEOUT, error=group.id, since=report.start_at, until=report.end_at
    )
    names = Counter(name for job in page.jobs for name in wrapped_names(job.error or ""))
    listed = ", ".join(f"{name} ({number})" for name, number in names.most_common())
    return listed and f"causes in {count(len(page.jobs), 'recent job', 'recent jobs')}: {listed}"


def _describe(group: ErrorGroup, causes: str, deployments: list[int], now: float) -> list[str]:
    """Return a group's lines. `deployments` has the times of the releases that replaced another one."""
    numbers = f"{group.dead} dead, {group.retried} retried, {count(group.letters, 'dead letter', 'dead letters')} now"
    what = group.message or f"{group.reason}; no message is kept"
    if group.message and group.reason != "failed":
        what = f"{group.reason}: {what}"
    if group.message and group.dead + group.retried > 1:
        what = f"latest: {what}"
    began = f"began {_moment(group.began)}"
    if group.began_with_release and group.released not in deployments:
        began += f" under release {group.release}"
    elif group.released is not None:
        after = "with" if group.began_with_release else f"({span(group.began - group.released)} after"
        began += f" {after} release {group.release}{'' if group.began_with_release else ')'}"
    place = group.file and f"{group.file} in {group.function}{f': {group.line}' if group.line else ''}"
    lines = [what, causes, place, f"{began}; last {_moment(group.last)}, {age(group.last, now)}"]
    return [f"{group.id}  {cut(group.task or 'plain messages', 255)}  {numbers}", *filter(None, lines)]


def _moment(ms: int) -> str:
    """Format a local time, with its date unless that is today."""
    text, today = clock(ms).partition(".")[0], clock(int(time.time() * 1000)).partition(" ")[0]
    return text.removeprefix(f"{today} ")


def _notes(report: ErrorReport, options: argparse.Namespace, *, is_exact: bool) -> list[str]:
    """Return what the list does not show."""
    notes = []
    if report.left_out:
        notes.append(f"{count(report.left_out, 'smaller group is', 'smaller groups are')} left out. Raise --limit.")
    if report.ungrouped:
        notes.append(
            f"{count(report.ungrouped, 'failure has', 'failures have')} no group: there were too many groups."
        )
    if report.other_letters:
        others = count(report.other_letters, "dead letter", "dead letters")
        notes.append(f"Other errors have left {others} outside this range. See {_command(options, 'dead list')}")
    if not is_exact:
        notes.append("These numbers reach only as far back as the ledger.")
    return notes


def _next_steps(report: ErrorReport, options: argparse.Namespace) -> list[str]:
    if not report.groups:
        return []
    first = report.groups[0]
    steps = [
        f"Show a traceback:     {_command(options, 'job', first.job)}",
        f"List a group's jobs:  {_command(options, 'jobs', error=first.id)}",
    ]
    if dead := next((group for group in report.groups if group.letters), None):
        steps.append(
            f"Replay a group:       {_command(options, 'dead replay', error=dead.id, per_second=_PER_SECOND)}"
        )
    return steps


def _further(options: argparse.Namespace) -> dict[str, object]:
    return {"from": "30d", "task": options.task, "error": options.error}


def _command(options: argparse.Namespace, name: str, /, *arguments: str, **more: object) -> str:
    return command(name, *arguments, **more, app=options.app or None, url=options.url)


def _as_json(report: ErrorReport) -> dict[str, Any]:
    return {
        "from": iso(report.start, dt.UTC),
        "to": iso(report.end, dt.UTC),
        "groups": [
            asdict(group)
            | {name: iso(getattr(group, name), dt.UTC) for name in _TIMES}
            | {"began_with_release": group.began_with_release}
            for group in report.groups
        ],
        "step": report.step,
        "left_out": report.left_out,
        "ungrouped": report.ungrouped,
        "other_letters": report.other_letters,
    }
