"""`dibs dead`: list, replay or drop dead letters."""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections.abc import Generator, Iterable
from contextlib import closing, contextmanager, suppress
from itertools import islice
from typing import TYPE_CHECKING, TypeVar, get_args

from dibs.cli import letters
from dibs.cli.arguments import (
    DECLINED,
    add_broker,
    add_json,
    add_yes,
    at_least_one,
    confirm,
    find_queues,
    open_app,
    print_json,
    print_json_list,
    print_table,
    read_queue,
)
from dibs.cli.filters import resolve_task, suggesting_queues, warn_if_unknown
from dibs.cli.shown import read_span
from dibs.errors import LedgerUnavailable, UnknownQueue, UsageError
from dibs.text.escaping import visible

if TYPE_CHECKING:
    from dibs.app import Dibs
    from dibs.model.selection import Selection

#: What a table of the dead takes beside its names and errors, and what an error has at least.
_TABLE_REST, _LEAST_ERROR = 25, 20

T = TypeVar("T")

_DESCRIPTION = """\
List, replay or drop dead letters: jobs and messages that will not be retried.

On RabbitMQ, only one command at a time can read the dead letters of a queue,
and they are not counted meanwhile. Queue names come from the command line or
the app, or else from the ledger.
"""
_EPILOG = """\
reasons:
  failed         the job used up its retries, raised an exception that is not
                 in retry_on, or expired before its retry
  buried         the task raised Bury, or an exception in bury_on
  crashed        the executor died three times while it ran the job
  unknown-task   no worker had the task for an hour
  bad-arguments  the arguments do not match the task's parameters
  unreadable     the body is not a valid job
  no-consumer    a plain message arrived in a queue without @app.consumer
  expired        the job expired before it started
"""
_LIST = """\
List the dead letters of a queue, oldest first. If there are more, the command
for the next page is printed.

Without a queue, count the dead letters of all queues by task, reason and
exception type, and show the newest error of each group.

A dead letter from another program may have no time of death. It then matches
neither --older nor --newer.
"""
_LIST_EPILOG = """\
JSON output (an array):
  dead letters  the fields of dibs dead show
  groups        queue, task, reason, exception, count, oldest, newest and error
                of each
"""
_SHOW_EPILOG = """\
JSON output:
  id, queue, task         "task" is null for a plain message
  reason                  empty if another program dead-lettered the message
  died, enqueued          times in UTC, or null
  worker                  host:pid of the last worker, or null
  attempts, crashes       a run that crashed does not count as an attempt
  priority, content_type  as the sender set them
  headers, properties     as the sender set them
  error                   the error with its traceback
  body, body_base64       the message as text or, if it is binary, in base64
"""
_REPLAY = """\
Requeue dead letters. Each job keeps its id and its history, starts again at
attempt 1, and no longer expires. A replay by id needs no confirmation.
"""
_SELECTING = """\
Select the dead letters by id, by filters, by both, or with --all. Jobs that
die while the command waits for your confirmation are not affected. If an id is
not found, the others are still processed and the exit code is 2.
"""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command and its verbs to the command line."""
    parser = commands.add_parser(
        "dead", help="list, replay or drop dead letters", description=_DESCRIPTION, epilog=_EPILOG
    )
    verbs = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    listing = verbs.add_parser(
        "list",
        help="list the dead letters of a queue, or summarize all queues",
        description=_LIST,
        epilog=_LIST_EPILOG,
    )
    listing.add_argument("queue", nargs="?", type=read_queue, metavar="QUEUE", help="the queue to list")
    _add_filters(listing)
    listing.add_argument("--limit", type=at_least_one, metavar="N", help="list at most N (default: 50)")
    listing.add_argument("--after", metavar="ID", help="continue after this dead letter")
    add_json(listing)
    listing.set_defaults(run=list_dead)

    show = verbs.add_parser(
        "show",
        help="show one dead letter",
        description="Show one dead letter with its error and body. Times are in your time zone.",
        epilog=_SHOW_EPILOG,
    )
    show.add_argument("id", metavar="ID", help="the job id")
    _add_queue(show)
    add_json(show)
    show.set_defaults(run=show_dead)

    for name, summary, description in (
        ("replay", "requeue dead letters", _REPLAY),
        ("drop", "delete dead letters permanently", "Delete dead letters permanently.\n"),
    ):
        verb = verbs.add_parser(name, help=summary, description=f"{description}\n{_SELECTING}")
        verb.add_argument("ids", nargs="*", metavar="ID", help="job ids")
        _add_queue(verb)
        _add_filters(verb)
        verb.add_argument("--all", action="store_true", help="every dead letter of the queue, or of all queues")
        add_yes(verb)
        verb.set_defaults(run=replay if name == "replay" else drop)

    for verb in verbs.choices.values():
        add_broker(verb)


def _add_queue(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--queue", metavar="QUEUE", help="only this queue (default: all)")


def _add_filters(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--task", help="only this task, by its full or short name")
    parser.add_argument("--reason", help="only this reason, such as failed, crashed or expired")
    parser.add_argument(
        "--older", type=read_span, metavar="AGE", help="only jobs that died more than AGE ago: 30s, 15m, 2h, 7d"
    )
    parser.add_argument("--newer", type=read_span, metavar="AGE", help="only jobs that died within the last AGE")


def _selection(options: argparse.Namespace) -> Selection:
    from dibs.model.message import now_ms  # noqa: PLC0415
    from dibs.model.selection import Selection  # noqa: PLC0415

    now, ids = now_ms(), getattr(options, "ids", None)
    return Selection(
        ids=frozenset(ids) if ids else None,
        task=options.task,
        reason=options.reason,
        died_before=None if options.older is None else now - int(options.older * 1000),
        died_since=None if options.newer is None else now - int(options.newer * 1000),
    )


@contextmanager
def _open(options: argparse.Namespace) -> Generator[Dibs]:
    """Open the app, and suggest the nearest queue if the named one does not exist."""
    with open_app(options) as app:
        named = [] if options.queue is None else [options.queue]
        with suggesting_queues(app.broker, named, app.queue_names):
            yield app


def _resolve(app: Dibs, options: argparse.Namespace, queues: list[str], selection: Selection) -> Selection:
    """Expand a short task name, and warn about a task or reason that is unknown."""
    import msgspec  # noqa: PLC0415

    from dibs.outcome import Reason  # noqa: PLC0415

    tasks, reasons = set(app.tasks), set(get_args(Reason))

    def are_known() -> bool:
        return (selection.task is None or selection.task in tasks) and (
            selection.reason is None or selection.reason in reasons
        )

    for queue in queues:
        with closing(_if_there(options, app.broker.dead_causes(queue))) as causes:
            while not are_known() and (cause := next(causes, None)) is not None:
                if cause[0] is not None:
                    tasks.add(cause[0])
                reasons.add(cause[1])
    if selection.reason:
        warn_if_unknown("reason", selection.reason, reasons)
    if selection.task is None:
        return selection
    if selection.task not in tasks:  # it may be the full name of a task that has no dead letters
        with suppress(LedgerUnavailable):
            tasks |= app.broker.ledger.tasks()
    return msgspec.structs.replace(selection, task=resolve_task(selection.task, tasks))


def _suggest_list(options: argparse.Namespace, **more: object) -> str:
    """Return the command that lists dead letters on the same broker."""
    from dibs.text.commands import command  # noqa: PLC0415

    queue = [] if options.queue is None else [options.queue]
    return command("dead list", *queue, **more, app=options.app, url=options.url)


def _queues(app: Dibs, options: argparse.Namespace) -> list[str]:
    """Return the queues to look in.

    Raises:
        UsageError: none is named, and nobody knows any.
    """
    if options.queue is not None:
        return [options.queue]
    return [info.name for info in app.broker.queues(find_queues(app))]


def _if_there(options: argparse.Namespace, found: Iterable[T]) -> Generator[T]:
    try:
        yield from found
    except UnknownQueue:
        if options.queue is not None:
            raise  # else it was deleted just now, or is a stranger's and never had a dead letter


def list_dead(options: argparse.Namespace) -> int:
    """Print dead letters as they come, or the summary of all queues."""
    if options.queue is None:
        return _summarize(options)
    with _open(options) as app:
        selection = _resolve(app, options, [options.queue], _selection(options))
        with closing(app.broker.each_dead(options.queue, selection, after=options.after)) as found:
            page = islice(found, options.limit or 50)
            if options.json:
                print_json_list(letters.as_json(letter) for letter in page)
                return 0
            now, last = time.time(), None
            for last in page:
                print(letters.as_entry(last, now))
            if last is None:
                print(f"no dead letters in {visible(options.queue)}")
            elif next(found, None) is not None:
                print(
                    f"There are more. Next page: {_next_page(options, selection, last.message.id)}", file=sys.stderr
                )
    return 0


def _next_page(options: argparse.Namespace, selection: Selection, after: str) -> str:
    older, newer = (None if age is None else f"{age:.15g}s" for age in (options.older, options.newer))
    return _suggest_list(
        options,
        after=after,
        task=selection.task,
        reason=selection.reason,
        older=older,
        newer=newer,
        limit=options.limit,
    )


def _summarize(options: argparse.Namespace) -> int:
    if options.limit is not None or options.after is not None:
        raise UsageError("--limit and --after need a queue. Name one.")
    rows = []
    with open_app(options) as app:
        queues = _queues(app, options)
        selection = _resolve(app, options, queues, _selection(options))
        for queue in queues:
            rows += letters.summarize(_if_there(options, app.broker.dead_causes(queue, selection)), queue)
    if options.json:
        print_json([letters.dated(row) for row in rows])
        return 0
    now = time.time()
    names = [max(len(str(row[name])) for row in rows) for name in ("queue", "task", "reason")] if rows else []
    room = shutil.get_terminal_size().columns - sum(names) - _TABLE_REST
    print_table([letters.as_row(row, now, max(room, _LEAST_ERROR)) for row in rows], "no dead letters")
    return 0


def show_dead(options: argparse.Namespace) -> int:
    """Print one dead letter with its error and its message as it came."""
    from dibs.model.selection import Selection  # noqa: PLC0415

    with _open(options) as app:
        wanted = Selection(ids=frozenset({options.id}))
        queues = _queues(app, options)
        for queue in queues:
            with closing(_if_there(options, app.broker.each_dead(queue, wanted))) as found:
                letter = next(found, None)
            if letter is not None:
                if options.json:
                    print_json(letters.as_json(letter))
                else:
                    print(letters.as_page(letter))
                return 0
    raise UsageError(f"There is no dead letter {options.id!r} in {_listed(queues)}. See {_suggest_list(options)}")


def replay(options: argparse.Namespace) -> int:
    """Put dead letters back into their queue."""
    return _change(options, "replay")


def drop(options: argparse.Namespace) -> int:
    """Delete dead letters for good."""
    return _change(options, "drop")


def _change(options: argparse.Namespace, verb: str) -> int:
    """Look which letters are meant, ask, and do it to those that were seen: others may die while somebody thinks."""
    import msgspec  # noqa: PLC0415

    from dibs.model.selection import EVERY  # noqa: PLC0415

    if options.all == (_selection(options) != EVERY):
        raise UsageError(
            "Select dead letters by id or filter (--task, --reason, --older, --newer), or with --all"
            + (", but not both." if options.all else ".")
        )
    with _open(options) as app:
        act = app.broker.replay if verb == "replay" else app.broker.drop
        queues = _queues(app, options)
        selection = _resolve(app, options, queues, _selection(options))
        found = {
            queue: frozenset(
                letter.message.id for letter in _if_there(options, app.broker.each_dead(queue, selection))
            )
            for queue in queues
        }
        missing = (selection.ids or frozenset()).difference(*found.values())
        counts = {queue: len(ids) for queue, ids in found.items() if ids}
        if counts and not (verb == "replay" and options.ids) and not confirm(options, _question(app, verb, counts)):
            return DECLINED
        # With the filters again: on RabbitMQ several letters may have one id.
        done = sum(act(queue, msgspec.structs.replace(selection, ids=found[queue])) for queue in counts)
    if done or not missing:
        print(f"{'replayed' if verb == 'replay' else 'dropped'} {done}")
    if missing:
        names = ", ".join(sorted(missing)[:5]) + (f" and {len(missing) - 5} more" if len(missing) > 5 else "")
        raise UsageError(
            f"Not found among the dead letters of {_listed(queues)}: {names}. See {_suggest_list(options)}"
        )
    return 0


def _question(app: Dibs, verb: str, counts: dict[str, int]) -> str:
    total = sum(counts.values())
    what = f"{total} dead letter{'s' * (total > 1)} of " + ", ".join(
        queue if len(counts) == 1 else f"{queue} ({count})" for queue, count in counts.items()
    )
    if verb == "replay":
        return f"Replay {what} at {app.broker.location}?"
    return f"Delete {what} at {app.broker.location} permanently?"


def _listed(queues: list[str]) -> str:
    if len(queues) == 1:
        return f"queue {queues[0]!r}"
    return f"any of {len(queues)} queues"
