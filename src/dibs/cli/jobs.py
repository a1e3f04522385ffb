"""`dibs jobs`: list and search jobs, newest first."""

import argparse
import datetime as dt
import json
import sys
import time
from typing import Any

from dibs.app import Dibs
from dibs.cli.input.arguments import add_broker, add_json, add_terms, at_least_one, open_app
from dibs.cli.input.filters import add_filters, read_filters, read_times, warn_of_tags
from dibs.cli.output import job_format
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import cut, iso, room_for
from dibs.cli.output.location import print_broker
from dibs.cli.output.printing import print_json, print_note, print_table
from dibs.errors import UsageError
from dibs.ledger.job_info import STATUSES, JobInfo, Page
from dibs.model.parsing.ranges import Range
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import TIMEOUT, Found, JobSearch
from dibs.operations.search import JobFilters
from dibs.operations.tag_search import parse_terms
from dibs.text.commands import command

#: At a terminal, the columns "tags" and "arguments" are cut to this width.
_NARROW_TAGS = 32
#: The column "details" is left out if it would be narrower than this.
_LEAST_DETAILS = 16
_CANCEL_MARK = "cancel requested"
#: Seconds between two polls with `--follow`, and their overlap, because clocks differ.
_INTERVAL, _OVERLAP = 1.0, 5.0
#: The most jobs and seconds per check with `--follow`.
_FOLLOW_LIMIT, _FOLLOW_TIMEOUT = 2000, 0.25

DESCRIPTION = """\
List the jobs that match all filters, newest first. If there are more, the
command for the next page is printed.

TAG=VALUE matches exactly that value. A final * matches any ending, and a final
\\* is a literal asterisk. A job without that tag matches by its argument of that
name, among the newest 100,000 jobs that the other filters select. Without
--app, positional arguments are named 1, 2 and so on. Private jobs never match.

--from and --to select the jobs that were enqueued, started or finished in that
range.

"last" is the time of the job's last change. "took" is the duration of its
current or last run. "details" is its progress or its last error. On RabbitMQ, a
cancelled job waits until a worker receives it, marked "cancel requested".
"""
EPILOG = """\
examples:
  dibs jobs order_id=4711
  dibs jobs 'order_id=47*' tenant=acme
  dibs jobs --state dead --since 2h
  dibs jobs --state dead --from 'yesterday 23:00' --to 01:00
  dibs jobs --task resize --follow

JSON output (with --follow, one job per line instead):
  jobs    an array of jobs
  next    the cursor for --after, or null
  is_cut  true if the search timed out before the page was full
  note    if a search read arguments, how far it looked
  from    with --from or --to, the start of the range, or null
  to      with --from or --to, its end

fields of a job (times are in UTC, or null):
  id, queue, task         "task" is null for a raw message
  status                  one of the values of --state
  tags                    an object of names and texts
  priority, private       the job's options
  attempt                 the number of the current, next or last run
  crashes                 how often the job crashed its executor
  enqueued, due, expires  times
  started, ended, worker  of the current or last run
  reason, error           why the job is dead, and its last error
  progress                done, total and note, or null
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_terms(parser)
    add_filters(parser, STATUSES)
    parser.add_argument(
        "--limit", type=at_least_one, metavar="N", default=50, help="list at most N jobs (default: 50)"
    )
    parser.add_argument("--after", dest="cursor", metavar="CURSOR", help="continue after the previous page")
    parser.add_argument("-f", "--follow", action="store_true", help="keep printing changes, checked once per second")
    add_broker(parser)
    add_json(parser)


def run(options: argparse.Namespace) -> int:
    """Print the list. With `--follow`, print the later changes too."""
    if options.follow and options.cursor is not None:
        raise UsageError("--follow and --after cannot be combined. Use one of them.")
    if options.follow and options.end:
        raise UsageError("--follow and --to cannot be combined. Use one of them.")
    asked = read_times(options)
    tags = parse_terms(options.terms)
    with open_app(options) as app:
        with catching_up(app.broker.ledger):
            filters = read_filters(app, options, tags, asked)
            page, note = _search(app, filters, options.limit, TIMEOUT, options.cursor)
        if asked is not None and not options.json:
            print(f"Jobs enqueued, started or finished {asked.describe()}", flush=True)
        if not page.jobs:
            warn_of_tags(app, tags, ArgumentNames(app.tasks))
        if not options.follow:
            _print(app, page, note, options, asked)
        print_note(note)
        if not page.jobs and page.next is None:
            print_broker(app, options)
        if options.follow:
            _follow(app, page, filters | {"since": _OVERLAP}, options)
    return 0


def _search(app: Dibs, filters: JobFilters, limit: int, timeout: float, after: str | None = None) -> Found:
    search = JobSearch(app.broker, ArgumentNames(app.tasks), filters)
    return search.read_page(limit=limit, after=after, timeout=timeout)


def _print(app: Dibs, page: Page, note: str, options: argparse.Namespace, asked: Range | None) -> None:
    if page.no_workers is not None:
        print(f"dibs: {page.no_workers} Running jobs are shown as ready.", file=sys.stderr)
    if options.json:
        times = {} if asked is None else {"from": iso(asked.start or None, dt.UTC), "to": iso(asked.end, dt.UTC)}
        jobs = [job_format.as_json(info) for info in page.jobs]
        print_json(
            {"jobs": jobs, "next": page.next, "is_cut": page.is_cut, **times} | ({"note": note} if note else {})
        )
        return
    now = time.time()
    arguments = ArgumentNames(app.tasks).read_lines(app.broker.ledger, page.jobs)
    rows = [job_format.as_row(info, now) | {"arguments": arguments[info.id] or "-"} for info in page.jobs]
    _mark_cancels(rows, app.broker.ledger.awaiting_cancel(page.jobs))
    for name in ("tags", "arguments"):
        if all(row[name] == "-" for row in rows):
            for row in rows:
                del row[name]
    shown = _fit(rows, room_for()) if sys.stdout.isatty() else rows
    print_table(shown, "no jobs so far" if page.is_cut else "no jobs")
    if page.next is not None:
        why = "The search timed out, so there may be more" if page.is_cut else "There are more"
        start, end = (None, None) if asked is None else asked.as_typed()
        next_page = command(
            "jobs",
            *options.terms,
            state=options.states,
            queue=options.queue,
            task=options.task,
            error=options.error,
            **{"from": start if options.start else None, "to": end if options.end else None},
            since=None if options.since is None else f"{options.since:.0f}s",
            limit=options.limit,
            app=options.app or None,
            url=options.url,
            after=page.next,
        )
        print(f"{why}. Continue with: {next_page}", file=sys.stderr)


def _mark_cancels(rows: list[dict[str, Any]], ids: frozenset[str]) -> None:
    """A terminal may have no room for the details, and a script may rely on the status being one word."""
    for row in (row for row in rows if row["id"] in ids):
        if sys.stdout.isatty():
            row["status"] += f", {_CANCEL_MARK}"
        else:
            row["details"] = _CANCEL_MARK if row["details"] == "-" else f"{_CANCEL_MARK}; {row['details']}"


def _fit(rows: list[dict[str, Any]], width: int) -> list[dict[str, Any]]:
    """Fit a table to the terminal's width. Ids are never cut, so that they can be copied."""
    rows = [row | {name: cut(row[name], _NARROW_TAGS) for name in row.keys() & {"tags", "arguments"}} for row in rows]
    widths = {name: max(len(name), *(len(str(row[name])) for row in rows)) + 2 for name in (rows[0] if rows else ())}
    room = width + 2 - sum(widths.values()) + widths.get("details", 0)
    left_out = set[str]()
    # Errors and arguments tell more than these two columns.
    has_details = any(row["details"] != "-" for row in rows)
    wanted = _LEAST_DETAILS + 2 if has_details and "arguments" in widths else 0
    for name, least in (("took", wanted), ("attempt", wanted), ("arguments", 0), ("tags", 0)):
        if name == "arguments" and room < 0 and widths.get(name, 0) + room - 2 >= _LEAST_DETAILS:
            rows = [row | {name: cut(row[name], widths[name] + room - 2)} for row in rows]
            room = 0
        if room < least:
            left_out.add(name)
            room += widths.get(name, 0)
    if room - 2 < _LEAST_DETAILS:
        left_out.add("details")
    rows = [row | {"details": cut(row["details"], room - 2)} for row in rows]
    return [{name: value for name, value in row.items() if name not in left_out} for row in rows]


def _follow(app: Dibs, page: Page, filters: JobFilters, options: argparse.Namespace) -> None:
    """Print a line for each change of each job, until interrupted."""
    seen = {info.id: (info.status, info.attempt) for info in reversed(page.jobs)}
    _print_steps(app, page.jobs, is_json=options.json)
    is_whole = True
    while True:
        time.sleep(_INTERVAL)
        found, is_cut = _recent(app, filters)
        if is_cut and is_whole:
            is_whole = False
            print(
                "dibs: There are too many jobs to check every second, so changes of older jobs may be missing. "
                "Use a narrower filter.",
                file=sys.stderr,
            )
        changed = [info for info in found if seen.get(info.id) != (info.status, info.attempt)]
        _print_steps(app, changed, is_json=options.json)
        seen |= {info.id: (info.status, info.attempt) for info in found}
        for forgotten in list(seen)[: -_FOLLOW_LIMIT * 4]:
            del seen[forgotten]


def _recent(app: Dibs, filters: JobFilters) -> tuple[list[JobInfo], bool]:
    """Return the matching jobs, newest first, and whether the search timed out."""
    page = _search(app, filters, _FOLLOW_LIMIT, _FOLLOW_TIMEOUT).page
    found = {info.id: info for info in page.jobs}
    if page.is_cut and "running" in (filters.get("status") or STATUSES):
        # Workers take the oldest jobs of a deep queue, which the search above did not reach.
        running: JobFilters = {**filters, "status": "running"}
        found |= {info.id: info for info in _search(app, running, _FOLLOW_LIMIT, 0).page.jobs}
    return list(found.values()), page.is_cut


def _print_steps(app: Dibs, jobs: list[JobInfo], *, is_json: bool) -> None:
    arguments = {} if is_json else ArgumentNames(app.tasks).read_lines(app.broker.ledger, jobs)
    width = room_for()
    for info in reversed(jobs):
        line = (
            json.dumps(job_format.as_json(info)) if is_json else job_format.as_step(info, width, arguments[info.id])
        )
        print(line, flush=True)
