"""`dibs dead`: what was set aside: see it, replay it, drop it."""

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


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the command and its verbs to the command line."""
    parser = commands.add_parser(
        "dead", help="see, replay or drop what was set aside", description="See, replay or drop dead letters."
    )
    verbs = parser.add_subparsers(title="verbs", metavar="VERB", required=True)

    listing = verbs.add_parser(
        "list",
        help="list dead letters, oldest first; without a queue, count them by task, reason and exception type",
        description="List the dead letters of a queue, oldest first. Without a queue: count those of all queues by "
        "task, reason and exception type, with the newest error of each group.",
    )
    listing.add_argument("queue", nargs="?", type=read_queue, metavar="QUEUE")
    _add_filters(listing)
    listing.add_argument("--limit", type=at_least_one, metavar="N", help="how many (50)")
    listing.add_argument("--after", metavar="ID", help="go on behind this one")
    add_json(listing)
    listing.set_defaults(run=list_dead)

    show = verbs.add_parser("show", help="show one dead letter, whole")
    show.add_argument("id", metavar="ID")
    _add_queue(show)
    add_json(show)
    show.set_defaults(run=show_dead)

    for name, what in (("replay", "put back into the queue"), ("drop", "delete for good")):
        verb = verbs.add_parser(
            name,
            help=what,
            description=f"{what.capitalize()}: those with these ids, or those that fit all filters, or --all. "
            "Filters given with ids narrow them down.",
        )
        verb.add_argument("ids", nargs="*", metavar="ID")
        _add_queue(verb)
        _add_filters(verb)
        verb.add_argument("--all", action="store_true", help="every dead letter of the queue, or of all queues")
        add_yes(verb)
        verb.set_defaults(run=replay if name == "replay" else drop)

    for verb in verbs.choices.values():
        add_broker(verb)


def _add_queue(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--queue", metavar="QUEUE", help="look in this queue only (all)")


def _add_filters(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--task", help="only those of this task")
    parser.add_argument("--reason", help="only those with this reason: failed, crashed, unknown-task, …")
    parser.add_argument(
        "--older", type=read_span, metavar="AGE", help="only those that died longer ago: 30s, 15m, 2h, 7d"
    )
    parser.add_argument("--newer", type=read_span, metavar="AGE", help="only those that died since then")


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
        raise UsageError("--limit and --after go on in one queue: name it.")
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
            "Say which dead letters: by their ids, by --task, --reason, --older or --newer, or --all for every one"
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
        return f"Put {what} at {app.broker.location} back to be run again?"
    return f"Delete {what} at {app.broker.location} for good?"


def _listed(queues: list[str]) -> str:
    if len(queues) == 1:
        return f"queue {queues[0]!r}"
    return f"any of {len(queues)} queues"
