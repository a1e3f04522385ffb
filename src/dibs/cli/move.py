"""`dibs move`: move jobs to another broker."""

import argparse
import logging
import os
import signal
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from dibs.brokers import connect
from dibs.brokers.contract import Broker, Queue, known_queues
from dibs.brokers.move_contract import MoveItem
from dibs.cli.input.arguments import DECLINED, add_json, add_yes, confirm_removal, show_warnings
from dibs.cli.input.filters import suggesting_queues
from dibs.cli.input.padding import remove_padding
from dibs.cli.output.formatting import count
from dibs.cli.output.printing import print_json, print_table
from dibs.client.state import state_of
from dibs.errors import BrokerError, DibsError, UsageError
from dibs.model.names import is_family
from dibs.model.url import mask
from dibs.operations.actions import audit
from dibs.text.escaping import visible
from dibs.tools.harness.screen import Screen
from dibs.tools.move.mover import Mover
from dibs.tools.move.tally import STATES, MoveCounts
from dibs.worker.loading import load_app

#: Seconds that the enqueue of a batch may take.
_TIMEOUT = 30.0
#: Seconds between two updates of the progress bar, and its width.
_EVERY, _WIDTH = 0.1, 24
_FLOWS_STAY = "Unfinished flows stay in {}. Keep a worker there until they have finished."

DESCRIPTION = """\
Move ready, delayed and dead jobs to another broker. Producers and workers can
keep running on both. Running jobs stay with their workers, and finished jobs
stay in the source.

You can interrupt or kill the command at any time; run it again to continue. If
a killed move may already have sent a job, the job is sent again and reported
as "possibly twice".

The exit code is 1 if the target refused a job, but not if a flow stays. After
an interrupt it is 130, or 0 with --follow.
"""
EPILOG = """\
moved:
  A job keeps its id, body, headers, options, attempts, due time and last
  error. Cancel requests and the pauses of queues and tasks are copied too; the
  pause of a limit's key is not. Afterwards only the target knows the job. A
  caller that waits for its result in the source gets an error (SQLite,
  PostgreSQL) or waits until its timeout (RabbitMQ).
  Schedules that were added at run time move with their queues. Of declared
  schedules, the pause and the last ticks are copied.

not moved:
  A job stays in the source and is reported if it is too large or delayed too
  long for the target, if it would lose a header, or if another job in a
  database target has its id. RabbitMQ's queue dibs.dead is not moved.
  A flow stays in the source until it has finished, with its dead letters.

after an interruption:
  Run the command again with the same URLs. Until then, up to 500 jobs count as
  running in a database source and do not run. If the target is gone, move them
  to another one. A database target stores no id twice. A RabbitMQ target can
  get the last batch twice; if the source is also RabbitMQ, every redelivered
  job is reported. Only one move at a time can read a source.

RabbitMQ as the source:
  Name the queues or the app. The user needs permission to read dibs.delay.*
  and QUEUE.dead, and to declare dibs.move and dibs.move.*. Do not put a
  delivery-limit policy on dibs.delay.*: before RabbitMQ 4.3, each pass counts
  as a delivery, and a delayed job that reaches the limit starts early.

JSON output:
  moved           queue, state, moved and left of each group
  total           the number of moved jobs
  running         the number of running jobs in the source, by queue
  has_flows       whether unfinished flows stay in the source
  possibly_twice  jobs that an earlier move may also have sent
  in_doubt        jobs that the target did not confirm
  schedules       the names of the moved schedules
  refused         id, queue and why of each refused job
  error           the error that stopped the move, or null

With --dry-run the output is an array. Each queue has the ready, delayed and
dead jobs that would move, and those that stay as running and in_flows.
"""


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument("source", metavar="FROM_URL", help="the source broker")
    parser.add_argument("target", metavar="TO_URL", help="the target broker")
    parser.add_argument(
        "-q",
        "--queue",
        action="append",
        default=[],
        dest="queues",
        metavar="QUEUE",
        help="only this queue; repeatable (default: all, or on RabbitMQ the app's queues)",
    )
    until = parser.add_mutually_exclusive_group()
    until.add_argument("--wait", action="store_true", help="continue until no job is running in the source")
    until.add_argument("--follow", action="store_true", help="keep moving new jobs until Ctrl-C")
    until.add_argument("--dry-run", action="store_true", help="only show what would be moved")
    parser.add_argument(
        "--app",
        default=os.environ.get("DIBS_APP"),
        help="module:app, for its namespace and queues (default: $DIBS_APP)",
    )
    add_json(parser)
    add_yes(parser)


def run(options: argparse.Namespace) -> int:
    """Show the plan, ask for confirmation, and move the jobs."""
    with _open(options) as (origin, target, declared):
        bar = _Bar(Screen(sys.stderr))
        types = {queue.name: queue for queue in declared}
        mover = Mover(origin, target, types=types, on_doubt=_tell_doubt, on_progress=bar.show)
        names = _names(options, origin, types)
        with suggesting_queues(origin, names, types):
            found = mover.plan(names)
        if options.dry_run:
            _show_plan(options, origin, found)
            return 0
        bar.total = sum(counts[state] or 0 for counts in found.values() for state in STATES)
        question = f"Move {', '.join(found) or 'nothing'} from {origin.location} to {target.location}?"
        if not confirm_removal(options, question, origin, found):
            return DECLINED
        error: BrokerError | None = None
        with _recording(origin, target, mover.tally), _stopping(mover):
            try:
                mover.run(names, waits=options.wait, follows=options.follow)
            except BrokerError as trouble:
                error = trouble
        bar.clear()
        _report(options, origin, mover, names, error)
    return 1 if error is not None or mover.tally.refused else 130 if mover.is_stopped and not options.follow else 0


@contextmanager
def _open(options: argparse.Namespace) -> Iterator[tuple[Broker, Broker, list[Queue]]]:
    """Yield both brokers, in the app's namespace if an app is named, and the app's declared queues."""
    logging.getLogger("dibs").addHandler(logging.NullHandler())  # a failure is raised, so it needs no log line
    app = load_app(options.app) if options.app else None
    namespace = app.namespace if app is not None else ""
    own_queues = [queue.name for queue in app.declared()] if app is not None else None
    with ExitStack() as stack:
        stack.callback(logging.getLogger("dibs.producer").removeHandler, show_warnings())
        origin, target = (
            stack.enter_context(
                closing(
                    connect(
                        url if app is None else state_of(app).connection.locate(url),
                        namespace=namespace,
                        handover_timeout=_TIMEOUT,
                        may_create=may_create,
                        own_queues=own_queues,
                    )
                )
            )
            for url, may_create in ((options.source, False), (options.target, True))
        )
        yield origin, target, app.declared() if app is not None else []


def _names(options: argparse.Namespace, origin: Broker, known: Collection[str]) -> Collection[str]:
    """Return the queues to move. An empty collection means all that the source can list.

    Raises:
        UsageError: none is named, and the source can't list them.
    """
    if options.queues:
        remove_padding(options, origin)
        return list(dict.fromkeys(options.queues))
    if origin.capabilities.lists_queues:
        return ()
    names = known_queues(origin, known) if known else frozenset[str]()
    found = [info.name for info in origin.queues(names) if info.name in names]
    if not found:
        raise UsageError(
            f"{origin.location} can't list its queues. Name them with -q, or their app with --app or DIBS_APP."
        )
    if families := ", ".join(sorted(filter(is_family, known))):
        print(
            f"dibs: {origin.location} cannot list the members of {visible(families)}. "
            "Members that its ledger does not know are left out; name them with -q.",
            file=sys.stderr,
        )
    return found


@contextmanager
def _recording(origin: Broker, target: Broker, tally: MoveCounts) -> Iterator[None]:
    """Record the move in the audits of both brokers, however it ends."""
    try:
        yield
    finally:
        queues = sorted({queue for queue, _ in tally.moved + tally.arrived})
        schedules = f", with {count(len(tally.schedules), 'schedule', 'schedules')}" if tally.schedules else ""
        if queues or schedules:
            for broker, details in ((origin, f"to {target.location}"), (target, f"from {origin.location}")):
                with audit.acting("cli"):
                    audit.record(broker, "move", queues, count=tally.total or None, details=details + schedules)


@contextmanager
def _stopping(mover: Mover) -> Iterator[None]:
    """Stop the move between two batches on Ctrl-C or SIGTERM. A second signal stops it at once."""

    def stop(number: int, _: object) -> None:
        mover.stop()
        signal.signal(number, signal.default_int_handler)

    before = {number: signal.signal(number, stop) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _tell_doubt(pieces: Sequence[MoveItem]) -> None:
    """Print the jobs that may be sent twice. It prints at once, because this process may be killed too."""
    for piece in pieces:
        print(visible(f"possibly twice: {piece.id} in queue {piece.message.queue}"), file=sys.stderr)
    sys.stderr.flush()


def _show_plan(options: argparse.Namespace, origin: Broker, found: dict[str, dict[str, Any]]) -> None:
    rows = [{"queue": queue, **counts} for queue, counts in sorted(found.items())]
    if options.json:
        print_json(rows)
    elif any(row["in_flows"] for row in rows):
        print_table(rows, "")
        print(visible(_FLOWS_STAY.format(origin.location)))
    else:
        rows = [{name: row[name] for name in row if name != "in_flows"} for row in rows]
        print_table(rows, f"no queues in {origin.location}")


def _report(
    options: argparse.Namespace, origin: Broker, mover: Mover, names: Collection[str], error: Exception | None
) -> None:
    """Print the moved and the remaining jobs, and how to continue."""
    tally = mover.tally
    try:
        left, running = mover.count_left(names)
        has_flows = mover.has_flows()
    except DibsError:  # the source has failed
        left, running, has_flows = {}, {}, False
    rows = tally.rows(left)
    if options.json:
        print_json(
            {
                "moved": rows,
                "total": tally.total,
                "running": running,
                "has_flows": has_flows,
                "possibly_twice": tally.possibly_twice,
                "schedules": tally.schedules,
                "in_doubt": tally.in_doubt,
                "refused": [{"id": each.id, "queue": each.queue, "why": each.why} for each in tally.refused.values()],
                "error": None if error is None else mask(str(error)),
            }
        )
    else:
        print_table(rows, f"{'no jobs' if tally.schedules else 'nothing'} to move in {origin.location}")
        for line in _remarks(origin, tally, running, has_flows=has_flows):
            print(visible(line))
    if error is not None:
        print(f"dibs: {visible(mask(str(error)))}", file=sys.stderr)
    if error is not None or (mover.is_stopped and not options.follow):
        print("dibs: The move is incomplete. Run the same command again to continue.", file=sys.stderr)


def _remarks(origin: Broker, tally: MoveCounts, running: dict[str, int | None], *, has_flows: bool) -> Iterator[str]:
    jobs = sum(each or 0 for each in running.values())
    if jobs:
        yield f"{jobs} running in {origin.location}: they stay with their workers. Run this again, or use --wait."
    elif None in running.values():
        yield f"{origin.location} cannot count running jobs. Run this again after its workers have stopped."
    if has_flows:
        yield _FLOWS_STAY.format(origin.location)
    if tally.schedules:
        yield f"Schedules moved: {len(tally.schedules)}"
    if tally.possibly_twice:
        yield f"{len(tally.possibly_twice)} may also have been sent by an earlier move; they are listed above."
    if tally.in_doubt:
        yield f"{len(tally.in_doubt)} may or may not be stored in the target. Run this again to check."
    for refused in tally.refused.values():
        yield f"left in {refused.queue}: {refused.id}: {refused.why}"


class _Bar:
    """The progress bar at a terminal."""

    def __init__(self, screen: Screen) -> None:
        self._screen = screen
        self._began = self._shown = time.monotonic()
        #: The estimated number of jobs.
        self.total = 0

    def show(self, tally: MoveCounts) -> None:
        """Draw the bar, unless it was just drawn."""
        now = time.monotonic()
        if now - self._shown < _EVERY:
            return
        self._shown = now
        total = max(self.total, tally.total)
        done = _WIDTH * tally.total // max(total, 1)
        rate = tally.total / (now - self._began)
        full, empty = ("█", "░") if self._screen.has_drawing else ("#", ".")
        self._screen.transient(f"{full * done}{empty * (_WIDTH - done)} {tally.total:,} of {total:,}  {rate:,.0f}/s")

    def clear(self) -> None:
        """Erase the bar."""
        self._screen.clear()
