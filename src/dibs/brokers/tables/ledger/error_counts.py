"""Counts failures by group and period (`dibs_error_counts`), and describes each group (`dibs_errors`).

Only a batch with failures writes here. Begins and ends no transaction.
"""

import json
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import insert_into
from dibs.ledger import periods
from dibs.model.error_groups import ErrorKind, message_of

#: The most groups that are counted in a namespace. A new one then replaces one that has been quiet for `_QUIET` ms.
MOST_GROUPS, _QUIET = 2000, periods.HOUR
#: The id under which the failures of further groups are counted.
UNGROUPED = ""

# Served by dibs_errors_by_id.
_KNOWN = "SELECT id FROM dibs_errors WHERE namespace = ? AND id IN (SELECT value FROM json_each(?))"
_COUNT = "SELECT count(*) FROM dibs_errors WHERE namespace = ?"
_DESCRIBE = insert_into("dibs_errors", ("namespace", *ErrorKind._fields, "queue", "job", "message", "began", "seen"))
RENEW = """
UPDATE dibs_errors SET queue = ?, job = ?, message = ?, began = min(began, ?), seen = max(seen, ?)
WHERE rowid IN (SELECT rowid FROM dibs_errors WHERE namespace = ? AND id = ? LIMIT 1)
"""
# Served by dibs_errors_seen.
EVICT = """
DELETE FROM dibs_errors
WHERE rowid IN (SELECT rowid FROM dibs_errors WHERE seen < ? AND namespace || '' = ? ORDER BY seen LIMIT ?)
"""
FORGET_GROUPS = "DELETE FROM dibs_errors WHERE rowid IN (SELECT rowid FROM dibs_errors WHERE seen < ?)"
# Served by the primary key.
ADD = """
INSERT INTO dibs_error_counts (span, start, queue, id, dead, retried, earliest, latest)
VALUES (?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (span, start, queue, id) DO UPDATE SET
    dead = dead + excluded.dead, retried = retried + excluded.retried,
    earliest = min(earliest, excluded.earliest), latest = max(latest, excluded.latest)
"""
_FORGET_COUNTS = "DELETE FROM dibs_error_counts WHERE span = ? AND start < ?"


class Failed(NamedTuple):
    """A death, or a failed run that is retried."""

    kind: ErrorKind
    job: str
    #: With the namespace.
    queue: str
    at: int
    #: None for a private job.
    error: str | None
    is_dead: bool


class _Counts(msgspec.Struct):
    earliest: int
    latest: int
    dead: int = 0
    retried: int = 0


def add(connection: Connection, failures: Sequence[Failed], *, prefix: str, now: int) -> None:
    """Count the failures of a batch. `prefix` is the namespace with its dot, or ""."""
    failures = sorted(failures, key=lambda failure: failure.at)
    described = _describe(connection, failures, prefix, now)
    rows: dict[tuple[int, int, str, str], _Counts] = {}
    for failure in failures:
        group = failure.kind.id if failure.kind.id in described else UNGROUPED
        for span, start in periods.rows_of(failure.at, now):
            counts = rows.setdefault((span, start, failure.queue, group), _Counts(failure.at, failure.at))
            counts.latest = failure.at
            counts.dead += failure.is_dead
            counts.retried += not failure.is_dead
    values = [(*key, counts.dead, counts.retried, counts.earliest, counts.latest) for key, counts in rows.items()]
    connection.executemany(ADD, values)


def forget(connection: Connection, now: int) -> None:
    """Delete the counts and the groups that are too old."""
    connection.executemany(_FORGET_COUNTS, [(span, periods.oldest(span, now)) for span in periods.SPANS])
    connection.execute(FORGET_GROUPS, (periods.oldest(periods.DAY, now),))


def _describe(connection: Connection, failures: Sequence[Failed], prefix: str, now: int) -> set[str]:
    """Store the last of these failures as its group's example. Return the groups for which there is room."""
    began = {failure.kind.id: failure.at for failure in reversed(failures)}
    lasts = {failure.kind.id: failure for failure in failures}

    def example(group: str) -> tuple[str, str, str | None, int, int]:
        last = lasts[group]
        return last.queue, last.job, message_of(last.error), began[group], last.at

    known = {group for (group,) in connection.execute(_KNOWN, (prefix, json.dumps(list(lasts)))).fetchall()}
    connection.executemany(RENEW, [(*example(group), prefix, group) for group in known])
    if new := Counter(failure.kind.id for failure in failures if failure.kind.id not in known):
        admitted = [group for group, _ in new.most_common(_make_room(connection, len(new), prefix, now))]
        connection.executemany(_DESCRIBE, [(prefix, *lasts[group].kind, *example(group)) for group in admitted])
        known.update(admitted)
    return known


def _make_room(connection: Connection, wanted: int, prefix: str, now: int) -> int:
    """Return how many new groups fit."""
    room: int = MOST_GROUPS - connection.execute(_COUNT, (prefix,)).fetchone()[0]
    if room < wanted:
        room += connection.execute(EVICT, (now - _QUIET, prefix, wanted - room)).rowcount
    return max(0, room)
