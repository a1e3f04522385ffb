"""Names in filters: a task may be given by its short name, and a name that matches nothing gets a warning.

An unknown name is not an error: a script may ask for a task that has no jobs yet.
"""

from __future__ import annotations

import argparse
import datetime as dt
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress

from dibs.app import Dibs
from dibs.brokers.contract import Broker
from dibs.errors import LedgerUnavailable, UnknownQueue
from dibs.ledger.task_sums import OTHER
from dibs.operations.arguments import ArgumentNames
from dibs.operations.tag_hints import explain_no_match
from dibs.text.escaping import visible
from dibs.text.spelling import describe_unknown, did_you_mean, full_task_name

_LATELY = dt.timedelta(days=7)


def add_error(parser: argparse.ArgumentParser) -> None:
    """Add `--error`, which selects one group of errors."""
    parser.add_argument("--error", metavar="ID", help="only this group of errors, as dibs errors shows it")


def known_tasks(app: Dibs, name: str, known: Collection[str] = ()) -> set[str]:
    """Return the app's tasks and `known`. If `name` is not among them, add the ledger's tasks.

    Listing all of those reads every job, so the sums of the tasks that ran lately are tried first.
    """
    tasks = {*app.tasks, *known}
    if full_task_name(name, tasks) not in tasks:
        tasks |= {each.task for each in app.control.tasks(since=_LATELY).tasks} - {OTHER}
    if full_task_name(name, tasks) not in tasks:
        tasks |= app.broker.ledger.tasks()
    return tasks


def resolve_task(name: str, known: Collection[str]) -> str:
    """Return the full name for `--task`, and warn if it is unknown or ambiguous."""
    full = full_task_name(name, known)
    warn_if_unknown("task", full, known)
    return full


def warn_if_unknown(kind: str, name: str, known: Collection[str]) -> None:
    """Write the nearest known name to standard error, unless `name` itself is known."""
    if name not in known:
        print(f"dibs: {describe_unknown(kind, name, known)}", file=sys.stderr)


def warn_of_tags(app: Dibs, tags: Mapping[str, str], arguments: ArgumentNames | None = None) -> None:
    """Write a hint to standard error if a search that found nothing has a slip in a tag."""
    with suppress(LedgerUnavailable):  # dead letters are searched without it
        print_note(explain_no_match(tags, app.jobs, arguments))


def print_note(text: str) -> None:
    """Write a remark about a search to standard error, unless it is empty."""
    if text:
        sys.stdout.flush()
        print(f"dibs: {visible(text)}", file=sys.stderr)


@contextmanager
def suggesting_queues(broker: Broker, names: Collection[str], declared: Collection[str] = ()) -> Iterator[None]:
    """Add the nearest name to an `UnknownQueue` about one of `names`."""
    try:
        yield
    except UnknownQueue:
        existing = [info.name for info in broker.queues([*names, *declared])]
        for name in names:
            if name not in existing and (hint := did_you_mean(name, existing)):
                raise UnknownQueue(f"There is no queue {name!r} in {broker.location}.{hint}") from None
        raise
