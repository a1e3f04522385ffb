"""`dibs schedules`: list, show, pause, resume, run and remove schedules."""

import argparse
import datetime as dt
from itertools import groupby
from typing import Any

from dibs.cli.input.arguments import DECLINED, add_broker, add_json, add_verb, add_yes, confirm, open_app
from dibs.cli.output.formatting import count, cut, iso, room_for, span, text_of
from dibs.cli.output.job_format import format_arguments
from dibs.cli.output.location import describe_broker
from dibs.cli.output.printing import print_json, print_json_list, print_table, table, tell
from dibs.errors import UnknownSchedule
from dibs.model.message import now_ms
from dibs.operations.arguments import ArgumentNames
from dibs.schedules.records import to_ms
from dibs.schedules.status import STATUSES, format_rule, format_time, next_times, status_of
from dibs.text.escaping import trimmed, visible
from dibs.text.spelling import describe_unknown, full_task_name
lazy from dibs.app import Dibs
lazy from dibs.schedules.info import ScheduleInfo

#: Characters of an error in the list.
_ERROR_WIDTH = 80
#: The most streaks of ticks with the same outcome in the list.
_STREAKS = 4

DESCRIPTION = """\
List the schedules with their rule, next time and last ticks, newest first.
Times are in each rule's zone. With --app, the list also has declared schedules
that no worker has stored yet, and reports arguments that no longer fit.
"""
EPILOG = """\
statuses:
  overdue  a tick was not enqueued within ten seconds
  failing  it keeps skipping, its last job failed or cannot run, a clock was set
           back, or the rule or the call is invalid; the error says which
  asleep   no worker both declares the schedule and consumes its queue
  paused   there are no ticks until it is resumed
  active   none of these

ticks (besides waiting, running, done, dead and cancelled):
  skipped   the previous job was unfinished
  missed    no worker ran, and catch-up left out this tick
  gone      the job was purged or moved, or a deployment left it without a worker
  enqueued  the outcome is unknown, because the URL has ledger=off

JSON output (an array; times are in UTC):
  name, task, queue, status  the schedule
  rule, zone                 a cron expression, or an interval as "every 5m"
  catch_up, overlap, delay   its options; "delay" is in seconds
  is_declared                false if it was added at run time
  next                       the next five times; empty while it is paused
  last_success, error        each may be null
  ticks                      the last ten: at, status, job_id and is_manual
  body                       the arguments as text; null for a private task
"""
_SHOW = """\
Show one schedule with its next times, its last ticks and their job ids. The
JSON output is one object of dibs schedules
"""
_PAUSE = """\
Stop the ticks of these schedules. Jobs that are already enqueued still run.
The pause survives restarts and deployments.
"""
_RESUME = "Continue with the next tick. The ticks during the pause never run."
_RUN = """\
Enqueue a job of each schedule now, and print its id. This works even if the
schedule is paused or has an unfinished job, and does not change its next time.
"""
_REMOVE = """\
Delete these schedules and their history. Jobs that are already enqueued still
run. A declared schedule ends when you remove it from the code; this command
only deletes one that is asleep.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's help, options and verbs."""
    parser.add_argument("--status", choices=STATUSES, metavar="STATUS", help="only schedules with this status")
    add_broker(parser)
    add_json(parser)
    parser.set_defaults(run=list_schedules)
    verbs = parser.add_subparsers(title="commands", metavar="[COMMAND]")
    for name, summary, description, function in (
        ("show", "show one schedule with its ticks", _SHOW, show),
        ("pause", "stop the ticks of schedules", _PAUSE, pause),
        ("resume", "resume paused schedules", _RESUME, resume),
        ("run", "enqueue a schedule's job now", _RUN, run_now),
        ("remove", "delete schedules", _REMOVE, remove),
    ):
        verb = add_verb(verbs, name, summary, description, has_json=name == "show")
        verb.add_argument("schedules", nargs=1 if name == "show" else "+", metavar="NAME", help="a schedule's name")
        verb.set_defaults(run=function)
    add_yes(verbs.choices["remove"])


def list_schedules(options: argparse.Namespace) -> int:
    """Print the table."""
    with open_app(options) as app:
        now, location = now_ms(), describe_broker(app)
        found = [each for each in app.schedules if options.status in {None, status_of(each, now)}]
    if options.json:
        print_json_list(_as_json(each, now) for each in found)
        return 0
    rows = [_row(each, now) for each in found]
    if any(each.error for each in found):
        rows = [
            row | {"error": cut(each.error or "-", room_for(_ERROR_WIDTH))}
            for row, each in zip(rows, found, strict=True)
        ]
    print(location)
    empty = f"no {options.status} schedules" if options.status else "no schedules"
    print_table(rows, empty if options.app else f"{empty} (those of an app with a namespace need --app)")
    return 0


def show(options: argparse.Namespace) -> int:
    """Print one schedule."""
    with open_app(options) as app:
        now, (name,) = now_ms(), _resolve(app, options.schedules)
        if (schedule := app.schedules.get(name)) is None:
            raise UnknownSchedule(f"Schedule {name!r} has just been removed.")
    if options.json:
        print_json(_as_json(schedule, now))
    else:
        print(_page(schedule, now, ArgumentNames(app.tasks)))
    return 0


def pause(options: argparse.Namespace) -> int:
    """Pause schedules."""
    with open_app(options) as app:
        for name in _resolve(app, options.schedules):
            app.schedules.pause(name)
            tell(f"paused {name}")
    return 0


def resume(options: argparse.Namespace) -> int:
    """Resume schedules."""
    with open_app(options) as app:
        for name in _resolve(app, options.schedules):
            app.schedules.resume(name)
            tell(f"resumed {name}")
    return 0


def run_now(options: argparse.Namespace) -> int:
    """Enqueue one job of each schedule."""
    with open_app(options) as app:
        for name in _resolve(app, options.schedules):
            tell(visible(app.schedules.run(name).id))
    return 0


def remove(options: argparse.Namespace) -> int:
    """Delete schedules after a confirmation."""
    with open_app(options) as app:
        names = _resolve(app, options.schedules)
        if not confirm(options, f"Remove {count(len(names), 'schedule', 'schedules')} ({', '.join(names)})?"):
            return DECLINED
        for name in names:
            app.schedules.remove(name)
            tell(f"removed {name}")
    return 0


def _resolve(app: Dibs, typed: list[str]) -> list[str]:
    """Return the full names, or raise `UnknownSchedule` before anything is changed."""
    if not all(name in app.schedules for name in typed):
        known = {each.name: each for each in app.schedules}
        # Only a task's name has a short form. "example.com" must not select "shop.example.com".
        tasks = [name for name, each in known.items() if name == each.task]
        typed = [name if name in known else trimmed(name) for name in typed]
        typed = [name if name in known else full_task_name(name, tasks) for name in typed]
        for name in typed:
            if name not in known:
                raise UnknownSchedule(describe_unknown("schedule", name, known))
    return list(dict.fromkeys(typed))


def _as_json(schedule: ScheduleInfo, now: int) -> dict[str, Any]:
    return {
        "name": schedule.name,
        "task": schedule.task,
        "queue": schedule.queue,
        "status": status_of(schedule, now),
        "rule": format_rule(schedule),
        "zone": schedule.zone,
        "catch_up": schedule.rule and schedule.rule.catch_up,
        "overlap": schedule.rule and schedule.rule.overlap,
        "delay": schedule.delay,
        "is_declared": schedule.is_declared,
        "next": [_in_utc(moment) for moment in next_times(schedule, now)],
        "last_success": _in_utc(schedule.last_success_at),
        "error": schedule.error,
        "ticks": [
            {"at": _in_utc(tick.at), "status": tick.status, "job_id": tick.job_id, "is_manual": tick.is_manual}
            for tick in schedule.ticks
        ],
        "body": None if schedule.body is None else text_of(schedule.body),
    }


def _in_utc(moment: dt.datetime | None) -> str | None:
    return None if moment is None else iso(to_ms(moment), dt.UTC)


def _row(schedule: ScheduleInfo, now: int) -> dict[str, Any]:
    streaks = [f"{len(list(alike))} {status}" for status, alike in groupby(tick.status for tick in schedule.ticks)]
    if len(streaks) > _STREAKS:
        streaks[_STREAKS:] = ["…"]
    return {
        "name": schedule.name,
        "status": status_of(schedule, now),
        "rule": format_rule(schedule) or "-",
        "zone": schedule.zone,
        "next": format_time(schedule.next_at, schedule) if schedule.next_at else "-",
        "last ticks": ", ".join(streaks) or "-",
    }


def _page(schedule: ScheduleInfo, now: int, names: ArgumentNames) -> str:
    def describe_time(moment: dt.datetime) -> str:
        left = to_ms(moment) - now
        return format_time(moment, schedule) + (f"  (in {span(left)})" if left > 0 else f"  ({span(-left)} ago)")

    head = {
        "name": schedule.name,
        "status": status_of(schedule, now),
        "error": schedule.error,
        "rule": schedule.rule,
        "zone": schedule.zone,
        "delay": schedule.delay and span(round(schedule.delay * 1000)),
        "task": schedule.task,
        "queue": schedule.queue,
        "origin": "declared in the code" if schedule.is_declared else "added at run time",
        "last success": describe_time(schedule.last_success_at) if schedule.last_success_at else "none",
    }
    ticks = [
        {
            "time": format_time(tick.at, schedule),
            "outcome": tick.status + " (manual)" * tick.is_manual,
            "job": tick.job_id or "-",
        }
        for tick in schedule.ticks
    ]
    lines = [f"{name + ':':14}{value}" for name, value in head.items() if value]
    if times := next_times(schedule, now):
        lines += ["", "next:", *(f"  {describe_time(moment)}" for moment in times)]
    lines += ["", "last ticks:", *(f"  {line}" for line in table(ticks, "none"))]
    lines += [
        "",
        "arguments:",
        "private: not shown" if schedule.body is None else format_arguments(names, schedule.task, schedule.body),
    ]
    return visible("\n".join(lines))
