"""`dibs pause` and `dibs resume`: stop and restart the jobs of queues or tasks."""

from __future__ import annotations

import argparse
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from dibs.cli.arguments import add_broker, find_workers, open_app, read_queue, tell
from dibs.cli.filters import known_tasks, warn_if_unknown
from dibs.cli.formatting import clock, read_span
from dibs.errors import LedgerUnavailable, UsageError
from dibs.model.names import check_queue_name
from dibs.text.commands import command
from dibs.text.escaping import visible
from dibs.text.spelling import describe_unknown, full_task_name

if TYPE_CHECKING:
    from collections.abc import Iterable

    from dibs.app import Dibs
    from dibs.ledger.snapshot import WorkerInfo
    from dibs.model.pauses import PausedTask

_DESCRIPTION = """\
Stop all workers from starting the jobs of these queues, or of one task. Running
jobs continue, and producers can still enqueue. The pause survives restarts of
workers and the broker, until you run dibs resume

The jobs of a paused task count as delayed. They use no attempt and no slot, and
the other tasks of their queue run.
"""
_RESUME = """\
Let workers start the jobs of these queues, or of one task, again. On RabbitMQ,
the jobs of a task can take 30 seconds to start.
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add both commands to the command line."""
    pause = commands.add_parser("pause", help="pause queues or a task", description=_DESCRIPTION)
    resume = commands.add_parser("resume", help="resume paused queues or a task", description=_RESUME)
    for parser, is_pause in ((pause, True), (resume, False)):
        parser.add_argument("queues", nargs="*", type=read_queue, metavar="QUEUE", help="queue names")
        parser.add_argument("--task", metavar="TASK", help="a task instead of queues, by its full or short name")
        if is_pause:
            parser.add_argument(
                "--for", dest="duration", type=read_span, metavar="AGE", help="resume the task after AGE: 30m, 2h"
            )
        add_broker(parser)
        parser.set_defaults(run=run, is_pause=is_pause, duration=None)


def run(options: argparse.Namespace) -> int:
    """Do it, and say so for each."""
    if bool(options.queues) == (options.task is not None):
        raise UsageError("Name queues, or a task with --task" + (", but not both." if options.queues else "."))
    if options.queues and options.duration is not None:
        raise UsageError("--for needs --task. A queue stays paused until you resume it.")
    for name in options.queues:
        check_queue_name(name)
    with open_app(options) as app:
        if options.queues:
            _change_queues(app, options)
        elif options.is_pause:
            _pause_task(app, options)
        else:
            _resume_task(app, options)
    return 0


def describe(pause: PausedTask) -> str:
    """Return a pause as a line for a terminal, with times in the local time zone."""
    end = "" if pause.until is None else f" until {_time(pause.until)}"
    return f"task {visible(pause.task)} is paused since {_time(pause.since)}{end}"


def _time(ms: int) -> str:
    return clock(ms).partition(".")[0]


def _change_queues(app: Dibs, options: argparse.Namespace) -> None:
    names = list(dict.fromkeys(options.queues))
    known = {info.name: info.is_paused for info in app.control.queues(*names, workers=())}
    for name in names:
        warn_if_unknown("queue", name, known)
        if options.is_pause:
            app.control.pause(name)
            tell(f"paused {name}" + " (there is no such queue yet)" * (name not in known))
        else:
            app.control.resume(name)
            tell(f"resumed {name}" if known.get(name) else f"{name} was not paused")
        if name not in known:
            _warn_if_task(app, name, options)


def _warn_if_task(app: Dibs, name: str, options: argparse.Namespace) -> None:
    tasks = _declared_tasks(app, find_workers(app) or [])
    if (task := full_task_name(name, tasks)) in tasks:
        verb = "pause" if options.is_pause else "resume"
        meant = command(verb, task=task, app=options.app or None, url=options.url)
        print(f"dibs: {name!r} is a task, and it was not {verb}d. Run: {meant}", file=sys.stderr)


def _declared_tasks(app: Dibs, workers: Iterable[WorkerInfo]) -> set[str]:
    return set(app.tasks).union(*(worker.tasks or () for worker in workers))


def _pause_task(app: Dibs, options: argparse.Namespace) -> None:
    from dibs.tools.doctor.pauses import report_ignoring  # noqa: PLC0415

    workers = find_workers(app) or []
    task = _find_task(app, options.task, _declared_tasks(app, workers))
    app.control.pause_task(task, duration=options.duration)
    end = "" if options.duration is None else f" until {_time(round((time.time() + options.duration) * 1000))}"
    tell(f"paused task {visible(task)}{end}")
    for finding in report_ignoring(workers, [task]):
        tell(visible(f"{finding.what} {finding.why}"))
    tell(f"To resume it: {command('resume', task=task, app=options.app or None, url=options.url)}")


def _resume_task(app: Dibs, options: argparse.Namespace) -> None:
    paused = {pause.task for pause in app.control.paused_tasks()}
    task = _find_task(app, options.task, paused.union(app.tasks))
    try:
        app.control.resume_task(task)  # even without a pause: an interrupted command may have left jobs delayed
    except KeyboardInterrupt:
        print("dibs: Interrupted. Run the command again, or some jobs may wait for up to an hour.", file=sys.stderr)
        raise
    if task not in paused:
        tell(f"task {visible(task)} was not paused")
    elif app.broker.capabilities.counts_held:
        tell(f"resumed task {visible(task)}")
    else:
        tell(f"resumed task {visible(task)}; its jobs start within 30 seconds")


def _find_task(app: Dibs, name: str, known: set[str]) -> str:
    """Return a task's full name. A misspelt name is refused, because the user would rely on its pause."""
    from dibs.cli.catching_up import catching_up  # noqa: PLC0415

    if full_task_name(name, known) not in known:
        with suppress(LedgerUnavailable), catching_up(app.broker.ledger):
            known = known_tasks(app, name, known)
    if (task := full_task_name(name, known)) not in known:
        advice = "" if app.tasks else " If it has no job yet, name the app with --app."
        raise UsageError(f"{describe_unknown('task', name, known)}{advice} Nothing was changed.")
    return task
