"""Counts the jobs that `queries.jobs` would list, by status. Begins and ends no transaction.

The work is bounded by a number of rows and by a time. A count that reaches a bound is marked as cut.
"""
# ruff: noqa: S608 -- built from constants

import json
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Any

from dibs.brokers.tables import queries, tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import FITS, HEADERS, IN_SCOPE
from dibs.brokers.tables.states import CANCELLED, DEAD, DELAYED, DONE, PARKED, PENDING, READY, RUNNING, STALLED
from dibs.ledger.job_info import STATUSES, JobCounts, JobSelection, Status
from dibs.model.error_groups import kind_of

Statements = dict[Status, list[str]]

#: The most rows that are read of one range of an index: an incident of 100,000 jobs, and some others.
MOST_READ = 120_000
#: Seconds for the checks that SQL cannot make: of tags, and of errors without a stored group.
_BUDGET = 3.0
#: The jobs that one statement returns for those checks.
_CHECKED_AT_ONCE = 2000

#: These jobs are in no group of errors.
_FINISHED: frozenset[Status] = frozenset({"done", "cancelled"})

#: With this condition, a range of `due` is one lookup for each queue.
EACH_QUEUE = "queue IN (SELECT name FROM dibs_queues WHERE name BETWEEN :low AND :high)"
_IN_QUEUES = "queue BETWEEN :low AND :high"
#: The jobs of each status, as ranges of their state's own index.
_RANGES: dict[Status, tuple[str, ...]] = {
    "pending": (f"state = {PENDING} AND {_IN_QUEUES}",),
    "delayed": tuple(f"state = {state} AND {EACH_QUEUE} AND due > :now" for state in (DELAYED, PARKED)),
    "ready": (
        f"state = {READY} AND {_IN_QUEUES}",
        *(f"state = {state} AND {EACH_QUEUE} AND due <= :now" for state in (DELAYED, PARKED)),
    ),
    "running": (f"state = {RUNNING}",),
    "done": (f"state = {DONE} AND state >= {DONE}",),
    "dead": tuple(f"state = {state} AND {_IN_QUEUES}" for state in (DEAD, STALLED)),
    "cancelled": (f"state = {CANCELLED} AND state >= {DONE}",),
}
_COUNT = """
SELECT count(*), count(fits) FROM (SELECT CASE WHEN {} THEN 1 END AS fits FROM dibs_jobs WHERE {} LIMIT :most) AS seen
"""
#: Each returns the number of rows that it has read, and of selected jobs.
IN_QUEUES: Statements = {
    status: [_COUNT.format(IN_SCOPE, part) for part in parts] for status, parts in _RANGES.items()
}
FITTING: Statements = {status: [_COUNT.format(FITS, part) for part in parts] for status, parts in _RANGES.items()}
_CANDIDATE = f"""
SELECT CASE WHEN {FITS} THEN
    CASE WHEN state = {DEAD} AND :has_tags = 0 AND error_group = :error THEN '' ELSE id END
END FROM dibs_jobs WHERE {{}} LIMIT :most
"""
#: Each returns a row for each job: its id if it must be checked, '' if it is selected, and NULL if it is not.
CANDIDATES: Statements = {status: [_CANDIDATE.format(part) for part in parts] for status, parts in _RANGES.items()}
BY_IDS = "FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(:ids))"
# Served by the index of the ids. CASE rules out the indexes of the queues.
CHECKED = f"""
SELECT state, due, CASE WHEN :has_tags = 1 THEN {HEADERS} END, task, reason,
       CASE WHEN private = 0 AND CAST(:error AS TEXT) IS NOT NULL THEN coalesce(death_error, error) END
{BY_IDS} AND CASE WHEN {FITS} THEN 1 END = 1
"""


def count(
    connection: Connection, selection: JobSelection, *, prefix: str, hidden: Collection[str], now: int
) -> JobCounts:
    """See `Ledger.count`, and `queries.scope` for the arguments."""
    wanted = queries.parameters(selection, prefix, hidden if selection.queue is None else (), now, None)
    wanted |= {"most": MOST_READ + 1, "has_tags": int(bool(selection.tags))}
    statuses = frozenset[Status](STATUSES if selection.statuses is None else selection.statuses)
    if selection.error is not None:
        statuses -= _FINISHED
    if queries.lacks_queue(connection, selection, prefix):
        return JobCounts(Counter())
    ids = _tagged(connection, selection) if selection.ids is None else list(selection.ids)
    if ids is not None:
        found, is_cut = _Checks(connection, selection, wanted).count(ids)
        return JobCounts(Counter({each: found[each] for each in statuses}), statuses if is_cut else frozenset())
    if selection.tags or selection.error is not None:
        return _count_checked(connection, selection, wanted, statuses)
    is_unfiltered = selection == JobSelection(statuses=selection.statuses, queue=selection.queue)
    numbers, cut = Counter[Status](), set[Status]()
    for status in statuses:
        for statement in (IN_QUEUES if is_unfiltered else FITTING)[status]:
            read, selected = connection.execute(statement, wanted).fetchone()
            numbers[status] += min(selected, MOST_READ)
            if read > MOST_READ:
                cut.add(status)
    return JobCounts(numbers, frozenset(cut))


def _tagged(connection: Connection, selection: JobSelection) -> list[str] | None:
    """Return the ids of the jobs with the rarest of the tags. None if there is no tag, or each has too many jobs."""
    counts = {tag: tags.count(connection, tag, MOST_READ + 1) for tag in selection.tags}
    if not counts or min(counts.values()) > MOST_READ:
        return None
    return tags.jobs(connection, min(counts, key=counts.__getitem__), MOST_READ)


def _count_checked(
    connection: Connection, selection: JobSelection, wanted: dict[str, Any], statuses: frozenset[Status]
) -> JobCounts:
    numbers, cut = Counter[Status](), set[Status]()
    unsure: dict[Status, list[str]] = {status: [] for status in statuses}
    for status in statuses:
        for statement in CANDIDATES[status]:
            rows = [job_id for (job_id,) in connection.execute(statement, wanted).fetchall()]
            numbers[status] += rows[:MOST_READ].count("")
            unsure[status] += filter(None, rows[:MOST_READ])
            if len(rows) > MOST_READ:
                cut.add(status)
    checks = _Checks(connection, selection, wanted)
    for status in sorted(unsure, key=lambda status: len(unsure[status])):  # so that the small counts are exact
        found, is_cut = checks.count(unsure[status])
        numbers[status] += found[status]
        if is_cut:
            cut.add(status)
    return JobCounts(numbers, frozenset(cut))


class _Checks:
    """Checks jobs one by one, until `_BUDGET` is spent."""

    def __init__(self, connection: Connection, selection: JobSelection, wanted: dict[str, Any]) -> None:
        self._connection = connection
        self._selection = selection
        self._wanted = wanted
        self._deadline = time.monotonic() + _BUDGET

    def count(self, ids: Sequence[str]) -> tuple[Counter[Status], bool]:
        """Return the selected jobs among these by status, and whether the time was too short for all."""
        found = Counter[Status]()
        for first in range(0, len(ids), _CHECKED_AT_ONCE):
            if first and time.monotonic() > self._deadline:
                return found, True
            found.update(self._statuses(ids[first : first + _CHECKED_AT_ONCE]))
        return found, False

    def _statuses(self, ids: Sequence[str]) -> Iterator[Status]:
        group = self._selection.error
        rows = self._connection.execute(CHECKED, self._wanted | {"ids": json.dumps(ids)}).fetchall()
        for state, due, headers, task, reason, error in rows:
            why = (reason or "") if state == DEAD else None  # as `JobInfo.error_group`
            is_in_group = group is None or (state != STALLED and kind_of(task, why, error).id == group)
            if (
                is_in_group
                and task not in self._selection.private_tasks
                and tags.match(self._selection.tags, headers)
            ):
                yield queries.to_status(state, due, self._wanted["now"])
