"""The options that select jobs, for `dibs jobs` and for the commands that change jobs."""

from __future__ import annotations

import argparse
import datetime as dt
from collections.abc import Sequence
from typing import cast

from dibs.app import Dibs
from dibs.cli.amounts import read_age
from dibs.cli.arguments import add_range, find_workers, typed_range
from dibs.cli.catching_up import catching_up
from dibs.cli.filters import resolve_task, warn_if_unknown
from dibs.errors import UnknownJob, UsageError
from dibs.model.parsing.ranges import Range
from dibs.operations.search import JobFilters
from dibs.operations.tag_search import is_term, parse_terms

#: The most ids that an error names.
_NAMED = 5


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


def read_filters(app: Dibs, options: argparse.Namespace, tags: dict[str, str], asked: Range | None) -> JobFilters:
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
    if task is not None and task not in app.tasks and not app._search(task=task, limit=1, timeout=0).jobs:  # noqa: SLF001
        served = (worker.tasks or () for worker in find_workers(app) or ())
        options.task = resolve_task(task, ledger.tasks().union(app.tasks, *served))


def add_ids_or_terms(parser: argparse.ArgumentParser) -> None:
    """Add the words that `separate_ids` reads."""
    parser.add_argument(
        "ids", nargs="*", default=[], metavar="ID|TAG=VALUE", help="job ids, or tags; 'TAG=PREFIX*' matches a prefix"
    )


def separate_ids(app: Dibs, words: Sequence[str]) -> tuple[list[str], dict[str, str]]:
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
