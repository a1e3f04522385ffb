"""Reads the groups of errors in a range, from the counts of failures and from the dead letters that still exist.

The letters complete the counts, which lack the deaths of moved letters, and those from before dibs 0.3.0.
Begins no transaction.
"""

import heapq
import json
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.tables import occupied
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.ledger import letter_groups
from dibs.brokers.tables.ledger.error_counts import UNGROUPED
from dibs.brokers.tables.ledger.letter_groups import Letters
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.brokers.tables.schema import LAST_MS
from dibs.ledger.error_report import ErrorGroup, ErrorReport
from dibs.ledger.periods import Window
from dibs.model.error_groups import ErrorKind, message_of

#: About so many numbers are in `ErrorGroup.counts` at most.
_COLUMNS = 30

# Both are served by the primary key.
_OF_PART = f"FROM dibs_error_counts WHERE span = :span AND start >= :start AND start < :end AND {IN_SCOPE}"
_TOTALS = f"""
SELECT id, CAST(sum(dead) AS BIGINT), CAST(sum(retried) AS BIGINT), min(earliest), max(latest) {_OF_PART} GROUP BY id
"""
_SERIES = f"""
SELECT id, start / :step, CAST(sum(dead + retried) AS BIGINT) {_OF_PART}
AND id IN (SELECT value FROM json_each(:ids)) GROUP BY 1, 2
"""  # noqa: S608 -- of constants
# Reads the whole table, which is small.
_DESCRIPTIONS = f"""
SELECT {", ".join(ErrorKind._fields)}, message, job, began FROM dibs_errors WHERE {IN_SCOPE} ORDER BY seen
"""  # noqa: S608


class _Description(NamedTuple):
    kind: ErrorKind
    message: str | None
    job: str
    began: int


class _Totals(msgspec.Struct, gc=False):
    """A group's failures in the range."""

    first: int = LAST_MS
    last: int = 0
    dead: int = 0
    retried: int = 0

    def widen(self, first: int, last: int) -> None:
        self.first, self.last = min(self.first, first), max(self.last, last)


def report(
    connection: Connection,
    window: Window,
    *,
    task: str | None,
    error: str | None,
    limit: int,
    now: int,
    prefix: str = "",
    hidden: Collection[str] = (),
) -> ErrorReport:
    """Return the groups that have failures in the window. See `Ledger.errors`, and `scope` for the namespace."""
    ours = scope(prefix, hidden)
    queues = occupied.read(connection, occupied.WITH_DEAD, prefix=prefix, hidden=hidden)
    kept: dict[str, list[Letters]] = defaultdict(list)
    for each in letter_groups.count(connection, queues, window.start, window.end):
        kept[each.group].append(each)
    totals = _read_totals(connection, window, ours)
    described = _read_descriptions(connection, ours)
    other_letters = _add_letters(totals, kept)
    nameless = [group for group in totals if group not in described and not _newest(kept.get(group, ()))]
    ungrouped = sum((lost := totals.pop(group)).dead + lost.retried for group in nameless)
    matching = [group for group in totals if error in {None, group}]
    if task is not None:
        described |= _describe_by_letters(connection, [kept[group] for group in matching if group not in described])
        matching = [group for group in matching if described[group].kind.task == task]
    shown = heapq.nsmallest(limit, matching, key=lambda group: (-totals[group].dead - totals[group].retried, group))
    described |= _describe_by_letters(connection, [kept[group] for group in shown if group not in described])
    step = window.step(now, _COLUMNS)
    series = _read_series(connection, window, step, shown, ours)
    return ErrorReport(
        groups=[_to_group(described[group], totals[group], kept[group], series[group]) for group in shown],
        start=window.start,
        end=window.end,
        step=step / 1000,
        left_out=len(matching) - len(shown),
        ungrouped=ungrouped,
        other_letters=other_letters,
    )


def _read_totals(connection: Connection, window: Window, ours: Mapping[str, str]) -> dict[str, _Totals]:
    totals: dict[str, _Totals] = defaultdict(_Totals)
    for cursor in [connection.execute(_TOTALS, {**part._asdict(), **ours}) for part in window.parts()]:
        for group, dead, retried, first, last in cursor.fetchall():
            totals[group].dead += dead
            totals[group].retried += retried
            totals[group].widen(first, last)
    return totals


def _read_descriptions(connection: Connection, ours: Mapping[str, str]) -> dict[str, _Description]:
    """Return each group's newest example and its first time. Concurrent writers may have given it several rows."""
    found: dict[str, _Description] = {}
    for *kind, message, job, began in connection.execute(_DESCRIPTIONS, ours).fetchall():
        earlier = found.get(kind[0])
        found[kind[0]] = _Description(ErrorKind(*kind), message, job, min(began, earlier.began) if earlier else began)
    return found


def _add_letters(totals: dict[str, _Totals], kept: Mapping[str, list[Letters]]) -> int:
    """Add the deaths that only the letters show. Return the number of letters in groups without failures."""
    others = 0
    for group, own in kept.items():
        if in_range := [each for each in own if each.count]:
            total = totals[group]
            counted = sum(each.count - each.uncounted for each in in_range)
            if counted > total.dead and UNGROUPED in totals:  # there was no room for their group
                totals[UNGROUPED].dead = max(0, totals[UNGROUPED].dead - counted + total.dead)
            total.dead = max(total.dead, counted) + sum(each.uncounted for each in in_range)
            for each in in_range:
                total.widen(each.oldest, each.newest)
        elif group not in totals:
            others += sum(each.total for each in own)
    return others


def _newest(own: Collection[Letters]) -> Letters | None:
    return max((each for each in own if each.count), key=lambda each: each.newest, default=None)


def _describe_by_letters(connection: Connection, groups: list[list[Letters]]) -> dict[str, _Description]:
    newest = [each for own in groups if (each := _newest(own))]
    return {
        each.group: _Description(kind, message_of(error), job, each.began)
        for each, (kind, job, error) in zip(newest, letter_groups.examples(connection, newest), strict=True)
    }


def _read_series(
    connection: Connection, window: Window, step: int, groups: list[str], ours: Mapping[str, str]
) -> dict[str, list[int]]:
    series = {group: [0] * len(window.starts(step)) for group in groups}
    wanted: dict[str, Any] = {"step": step, "ids": json.dumps(groups), **ours}
    for cursor in [connection.execute(_SERIES, {**part._asdict(), **wanted}) for part in window.parts(step)]:
        for group, column, count in cursor.fetchall():
            series[group][column - window.start // step] += count
    return series


def _to_group(description: _Description, totals: _Totals, own: list[Letters], counts: list[int]) -> ErrorGroup:
    return ErrorGroup(
        **description.kind._asdict(),
        **msgspec.structs.asdict(totals),
        message=description.message,
        job=description.job,
        counts=counts,
        letters=sum(each.total for each in own),
        began=max(0, min(description.began, totals.first, *(each.began for each in own))),
    )
