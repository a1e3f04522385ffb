"""The options that select jobs, for `dibs jobs` and for the commands that change jobs.

A task may be given by its short name. An unknown name gets only a warning: a script may ask for a task that has no
jobs yet.
"""

import argparse
import datetime as dt
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import cast

from dibs.app import Dibs
from dibs.brokers.contract import Broker
from dibs.cli.input.amounts import read_age
from dibs.cli.input.arguments import add_range, find_workers, typed_range
from dibs.cli.output.catching_up import catching_up
from dibs.cli.output.printing import print_note
from dibs.errors import LedgerUnavailable, UnknownJob, UnknownQueue, UsageError
from dibs.ledger.task_sums import OTHER
from dibs.model.parsing.ranges import Range
from dibs.model.selection import Terms
from dibs.operations.arguments import ArgumentNames
from dibs.operations.search import JobFilters, search_jobs
from dibs.operations.tag_hints import explain_no_match
from dibs.operations.tag_search import is_term, parse_terms
from dibs.text.spelling import describe_unknown, did_you_mean, full_task_name

_LATELY = dt.timedelta(days=7)
#: The most ids that an error names.
_NAMED = 5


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


def warn_of_tags(app: Dibs, tags: Terms, arguments: ArgumentNames | None = None) -> None:
    """Write a hint to standard error if a search that found nothing has a slip in a tag."""
    with suppress(LedgerUnavailable):  # dead letters are searched without it
        print_note(explain_no_match(tags, app.jobs, arguments))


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


def add_filters(parser: argparse.ArgumentParser, states: Sequence[str]) -> None:
    """Add the filters other than tags."""
    parser.add_argument(
        "--state", action="append", choices=states, dest="states", metavar="STATE",
        help=f"only this state: {', '.join(states)}; repeatable",
    )  # fmt: skip
    parser.add_argument("-q", "--queue", metavar="QUEUE", help="only this queue")
    parser.add_argument("--task", metavar="TASK", help="only this task, by its full or short name")
    parser.add_argument("--error", metavar="ID", help="only this group of errors, by its id in dibs errors")
    add_range(parser, "no limit")
    parser.add_argument(
        "--since",
        type=read_age,
        metavar="AGE",
        help="only jobs enqueued, started or finished within the last AGE: 15m, 2h, 7d",
    )


def read_times(options: argparse.Namespace) -> Range | None:
    """Return the range of `--from` and `--to`, or None without them."""
    asked = typed_range(options, None) if options.start or options.end else None
    if asked is not None and options.since is not None:
        raise UsageError("--since cannot be combined with --from or --to. Pass the age to --from.")
    return asked


def read_filters(app: Dibs, options: argparse.Namespace, tags: Terms, asked: Range | None) -> JobFilters:
    """Return the filters that were given. A short task name is completed, and an unknown name gets a warning."""
    _check_names(app, options)
    since = None if options.since is None else dt.timedelta(seconds=options.since)
    filters = JobFilters(
        status=options.states,
        queue=options.queue,
        task=options.task,
        tags=tags or None,
        since=since,
        error=options.error,
    )
    if asked is not None:
        filters |= {"since": asked.since, "until": asked.until if options.end else None}
    return cast("JobFilters", {name: value for name, value in filters.items() if value is not None})


def _check_names(app: Dibs, options: argparse.Namespace) -> None:
    ledger, queue, task = app.broker.ledger, options.queue, options.task
    if queue is not None and queue not in (queues := app.queue_names | ledger.queues()):
        warn_if_unknown("queue", queue, queues.union(*(worker.queues for worker in find_workers(app) or ())))
    # Listing the tasks reads every job, so the cheap ways to recognise a name come first.
    if task is not None and task not in app.tasks and not search_jobs(app, task=task, limit=1, timeout=0).jobs:
        served = (worker.tasks or () for worker in find_workers(app) or ())
        options.task = resolve_task(task, ledger.tasks().union(app.tasks, *served))


def add_ids_or_terms(parser: argparse.ArgumentParser) -> None:
    """Add the words that `separate_ids` reads."""
    parser.add_argument(
        "ids", nargs="*", default=[], metavar="ID|TAG=VALUE", help="job ids, or tags; 'TAG=PREFIX*' matches a prefix"
    )


def separate_ids(app: Dibs, words: Sequence[str]) -> tuple[list[str], Terms]:
    """Sort words into ids and tags. If an existing job has one of the words with "=" as its id, all are ids."""
    terms = {word for word in words if is_term(word)} if app.broker.capabilities.has_ledger else set[str]()
    if terms:
        with catching_up(app.broker.ledger):
            if app.broker.ledger.find(terms):
                terms.clear()
    ids = [word for word in dict.fromkeys(words) if word not in terms]
    for job_id in ids:
        app.job(job_id)  # refuses an invalid id before anything is changed
    return ids, parse_terms(word for word in words if word in terms)


def raise_if_unknown(app: Dibs, unknown: Sequence[str]) -> None:
    """Raise `UnknownJob` for these ids, if there are any."""
    if unknown:
        names = ", ".join(unknown[:_NAMED]) + f" and {len(unknown) - _NAMED} more" * (len(unknown) > _NAMED)
        raise UnknownJob(f"No job with these ids in {app.broker.location}: {names}.", id=unknown[0])
