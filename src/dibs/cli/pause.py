"""`dibs pause`, and the code that it shares with `dibs resume`: stop and restart the jobs of queues or tasks."""

import argparse
import sys
import time
from collections.abc import Iterable
from contextlib import suppress

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
from dibs.cli.input.amounts import read_span
from dibs.cli.input.arguments import add_broker, find_workers, open_app, read_queue
from dibs.cli.input.filters import known_tasks, warn_if_unknown
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.formatting import clock_seconds
from dibs.cli.output.location import print_broker, with_broker
from dibs.cli.output.printing import tell
from dibs.errors import LedgerUnavailable, UsageError
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.names import check_queue_name
from dibs.text.commands import command
from dibs.text.escaping import visible
from dibs.text.spelling import describe_unknown, full_task_name

DESCRIPTION = """\
Stop all workers from starting the jobs of these queues, or of one task. Running
jobs continue, and producers can still enqueue. The pause survives restarts of
workers and the broker, until you run dibs resume

The jobs of a paused task count as delayed. They use no attempt and no slot, and
the other tasks of their queue run.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    add_options(parser, is_pause=True)


def add_options(parser: argparse.ArgumentParser, *, is_pause: bool) -> None:
    """Add the options of `dibs pause` or `dibs resume`."""
    parser.add_argument("queues", nargs="*", type=read_queue, metavar="QUEUE", help="queue names")
    parser.add_argument("--task", metavar="TASK", help="a task instead of queues, by its full or short name")
    if is_pause:
        parser.add_argument(
            "--for", dest="duration", type=read_span, metavar="AGE", help="resume the task after AGE: 30m, 2h"
        )
    add_broker(parser)
    parser.set_defaults(run=run, is_pause=is_pause, duration=None)


def run(options: argparse.Namespace) -> int:
    """Pause or resume, and print a line for each queue or task."""
    if bool(options.queues) == (options.task is not None):
        raise UsageError("Name queues, or a task with --task" + (", but not both." if options.queues else "."))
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


def _change_queues(app: Dibs, options: argparse.Namespace) -> None:
    names = list(dict.fromkeys(options.queues))
    queues = app.control.queues(*names, workers=())
    known = {info.name: info.is_paused for info in queues}
    # An unused queue may be left from the same slip. Its pause must be able to end.
    real = {info.name for info in queues if info.name in names and not (options.is_pause and _is_unused(app, info))}
    _refuse_tasks(app, [name for name in names if name not in real], options)
    if options.duration is not None:
        raise UsageError("--for needs --task. A queue stays paused until you resume it.")
    for name in names:
        warn_if_unknown("queue", name, known)
        if options.is_pause:
            app.control.pause(name)
            note = " (it was paused already)" if known.get(name) else ""
            tell(f"paused {name}{note if name in known else ' (there is no such queue yet)'}")
        else:
            app.control.resume(name)
            tell(f"resumed {name}" if known.get(name) else f"{name} was not paused")
    if not all(name in known if options.is_pause else known.get(name) for name in names):
        print_broker(app, options)


def _is_unused(app: Dibs, queue: QueueInfo) -> bool:
    """Return whether the queue has no consumer and no job, not even a finished one. In doubt, it is used."""
    if queue.name in app.queue_names or queue.consumers or queue.ready or queue.dead:
        return False
    try:
        with catching_up(app.broker.ledger):
            return not app.jobs(queue=queue.name, limit=1).jobs
    except LedgerUnavailable:
        return False


def _refuse_tasks(app: Dibs, names: list[str], options: argparse.Namespace) -> None:
    """Raise `UsageError` if one of these names of missing or unused queues is that of a task."""
    if not names:
        return
    workers = find_workers(app) or []
    queues = app.queue_names.union(*(worker.queues for worker in workers))
    for name in names:
        known = set[str]() if name in queues else _with_recorded_tasks(app, name, _declared_tasks(app, workers))
        if any(f".{task}".endswith(f".{name}") for task in known):
            verb, task = "pause" if options.is_pause else "resume", full_task_name(name, known)
            duration = {"for": options.duration and f"{options.duration:.0f}s"}
            meant = command(verb, task=task, **duration, app=options.app or None, url=options.url)
            raise UsageError(f"{name!r} is a task, not a queue. Nothing was {verb}d. Run: {meant}")


def _with_recorded_tasks(app: Dibs, name: str, known: set[str]) -> set[str]:
    """Add the ledger's tasks to `known`, unless it has this name."""
    if full_task_name(name, known) not in known:
        with suppress(LedgerUnavailable), catching_up(app.broker.ledger):
            return known_tasks(app, name, known)
    return known


def _declared_tasks(app: Dibs, workers: Iterable[WorkerInfo]) -> set[str]:
    return set(app.tasks).union(*(worker.tasks or () for worker in workers))


def _pause_task(app: Dibs, options: argparse.Namespace) -> None:
    workers = find_workers(app) or []
    task = _find_task(app, options.task, _declared_tasks(app, workers))
    app.control.pause_task(task, duration=options.duration)
    end = ""
    if options.duration is not None:
        end = f" until {clock_seconds(round((time.time() + options.duration) * 1000))}"
    tell(f"paused task {visible(task)}{end}")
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
        print_broker(app, options)
    elif app.broker.capabilities.counts_held:
        tell(f"resumed task {visible(task)}")
    else:
        tell(f"resumed task {visible(task)}; its jobs start within 30 seconds")


def _find_task(app: Dibs, name: str, known: set[str]) -> str:
    """Return a task's full name. A misspelt name is refused, because the user would rely on its pause."""
    known = _with_recorded_tasks(app, name, known)
    if (task := full_task_name(name, known)) not in known:
        advice = "" if app.tasks else " If it has no job yet, name the app with --app."
        raise UsageError(with_broker(f"{describe_unknown('task', name, known)}{advice} Nothing was changed.", app))
    return task
