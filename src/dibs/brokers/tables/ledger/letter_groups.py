"""Counts and selects dead letters by their column `error_group`, without reading their errors.

The column is only a shortcut. A letter that a move or dibs 0.2.0 or earlier has stored lacks it, and its group is
computed from its error. Begins no transaction.
"""

import json
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import LETTER_ERROR
from dibs.brokers.tables.states import DEAD
from dibs.model.error_groups import ErrorKind, LetterGroup, kind_of
from dibs.model.selection import Selection

#: The letters without a group that one statement reads.
_AT_ONCE = 1000
#: Beyond every time and `seq`.
_END = 2**63 - 1

# Served by the primary key.
ADD = "UPDATE dibs_jobs SET error_group = ?2 WHERE seq = ?1"
# These three are served by dibs_dead.
_IN_RANGE = "FILTER (WHERE ended >= :since AND ended < :before)"
COUNTS = f"""
SELECT error_group, count(*), min(ended), max(ended), count(*) {_IN_RANGE}, min(ended) {_IN_RANGE},
       max(ended) {_IN_RANGE}
FROM dibs_jobs WHERE state = {DEAD} AND queue = :queue GROUP BY error_group
"""  # noqa: S608 -- of constants
_LETTER = f"SELECT ended, seq, id, task, coalesce(reason, ''), {LETTER_ERROR} FROM dibs_jobs"  # noqa: S608
WITHOUT_GROUP = f"""
{_LETTER} WHERE state = {DEAD} AND queue = :queue AND (ended, seq) > (:ended, :seq) AND ended <= :last
AND error_group IS NULL ORDER BY ended, seq LIMIT :limit
"""
LAST_AT_TIMES = f"""
SELECT error_group, ended, max(seq) FROM dibs_jobs
WHERE state = {DEAD} AND queue = ? AND ended IN (SELECT value FROM json_each(?)) GROUP BY 1, 2
"""  # noqa: S608
# Served by the primary key.
EXAMPLES = f"{_LETTER} WHERE seq IN (SELECT value FROM json_each(?))"  # noqa: S608


class Example(NamedTuple):
    """One dead letter of a group."""

    kind: ErrorKind
    job: str
    error: str


class Letters(msgspec.Struct, gc=False):
    """The dead letters of one group in one queue."""

    group: str
    #: With the namespace.
    queue: str
    #: Their number and their first death, at any time.
    total: int
    began: int
    #: The same within the range. The times mean nothing if `count` is 0.
    count: int
    oldest: int
    newest: int
    #: How many of those have no stored group, so that no worker has counted their deaths.
    uncounted: int = 0
    #: The newest in the range, if it has been read.
    example: Example | None = None


def add(connection: Connection, letters: Iterable[tuple[int, str]]) -> None:
    """Store each letter's `seq` and group."""
    connection.executemany(ADD, letters)


def count(connection: Connection, queues: Collection[str], since: int, before: int) -> list[Letters]:
    """Return the dead letters of these queues by group and queue. The range refers to the time of death."""
    wanted = {"since": since, "before": before}
    cursors = {queue: connection.execute(COUNTS, {**wanted, "queue": queue}) for queue in queues}
    found: list[Letters] = []
    for queue, cursor in cursors.items():
        rows = cursor.fetchall()
        groups = {
            group: Letters(group, queue, total, began, number, oldest or 0, newest or 0)
            for group, total, began, _, number, oldest, newest in rows
            if group is not None
        }
        for first, last in [(row[2], row[3]) for row in rows if row[0] is None and row[2] is not None]:
            for died, example in _without_group(connection, queue, first, last):
                group = example.kind.id
                letters = groups.get(group) or groups.setdefault(group, Letters(group, queue, 0, died, 0, 0, 0))
                _include(letters, died, example, is_in_range=since <= died < before)
        found += groups.values()
    return found


def examples(connection: Connection, groups: Collection[Letters]) -> list[Example]:
    """Return the newest letter in the range for each of these groups, which must have one."""
    unread = [each for each in groups if each.example is None]
    times: dict[str, set[int]] = {}
    for each in unread:
        times.setdefault(each.queue, set()).add(each.newest)
    cursors = {queue: connection.execute(LAST_AT_TIMES, (queue, json.dumps([*own]))) for queue, own in times.items()}
    last = {(queue, group, died): seq for queue, cursor in cursors.items() for group, died, seq in cursor.fetchall()}
    places = {(each.queue, each.group): last[each.queue, each.group, each.newest] for each in unread}
    rows = connection.execute(EXAMPLES, (json.dumps([*places.values()]),)).fetchall()
    found = {seq: _to_example(*row) for _, seq, *row in rows}
    return [each.example or found[places[each.queue, each.group]] for each in groups]


def summarize(connection: Connection, queue: str, selection: Selection) -> list[LetterGroup]:
    """Return the groups of a queue's dead letters. See `Ledger.letter_groups`."""
    since, before = selection.died_since, selection.died_before
    counted = count(connection, [queue], max(0, since or 0), _END if before is None else max(0, min(before, _END)))
    groups = [each for each in counted if each.count and selection.error in {None, each.group}]
    groups.sort(key=lambda each: each.oldest)
    return [
        LetterGroup(kind, each.count, each.oldest, each.newest, error)
        for each, (kind, _, error) in zip(groups, examples(connection, groups), strict=True)
        if selection.task in {None, kind.task} and selection.reason in {None, kind.reason}
    ]


def _without_group(connection: Connection, queue: str, first: int, last: int) -> Iterator[tuple[int, Example]]:
    """Yield the letters without a group that died from `first` to `last`, oldest first, each after its time."""
    window = {"queue": queue, "ended": first, "seq": -1, "last": last, "limit": _AT_ONCE}
    while True:
        rows = connection.execute(WITHOUT_GROUP, window).fetchall()
        for died, _, job, task, reason, error in rows:
            if reason != "dependency":  # in RabbitMQ's index, a stalled job has the state of a dead letter
                yield died, _to_example(job, task, reason, error)
        if len(rows) < _AT_ONCE:
            return
        window["ended"], window["seq"], *_ = rows[-1]


def _to_example(job: str, task: str | None, reason: str, error: str) -> Example:
    return Example(kind_of(task, reason, error), job, error)


def _include(letters: Letters, died: int, example: Example, *, is_in_range: bool) -> None:
    letters.total += 1
    letters.began = min(letters.began, died)
    if is_in_range:
        letters.oldest = min(letters.oldest, died) if letters.count else died
        letters.count += 1
        letters.uncounted += 1
        if died >= letters.newest:
            letters.newest, letters.example = died, example
