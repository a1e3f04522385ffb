"""Stores the sums of tasks. Begins and ends no transaction.

Writers only `add` rows to `dibs_new_sums`, so none waits for another. One at a time, they `fold` those rows into the
periods of `dibs_task_sums`. Readers add up both tables. A row holds all tasks of its period, compressed.
The column `queue` only decides which apps see a row: a worker stores all its sums under one of its queues.
"""

import zlib
from collections.abc import Collection

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.ledger import periods
from dibs.ledger.task_sums import OTHER, SumsByStart, TaskSums, add_sums

#: The tasks that one period keeps apart. Those with the least run time beyond them count as `OTHER`.
MOST_TASKS = 2000
#: The new rows that one call of `fold` takes.
MOST_FOLDED = 200

_NEW = msgspec.msgpack.Decoder(SumsByStart)
_PERIOD = msgspec.msgpack.Decoder(dict[str, TaskSums])

# All are served by the primary keys. dibs_new_sums has only the last seconds, so it is read whole.
_ADD = "INSERT INTO dibs_new_sums (queue, sums) VALUES (?, ?)"
_COUNT_NEW = "SELECT count(*) FROM dibs_new_sums"
_TAKE_NEW = """
DELETE FROM dibs_new_sums WHERE number IN (SELECT number FROM dibs_new_sums ORDER BY number LIMIT ?)
RETURNING queue, sums
"""
_READ_NEW = f"SELECT sums FROM dibs_new_sums WHERE {IN_SCOPE}"  # noqa: S608 -- of constants
_GET = "SELECT sums FROM dibs_task_sums WHERE span = ? AND start = ? AND queue = ?"
_PUT = """
INSERT INTO dibs_task_sums (span, start, queue, sums) VALUES (?, ?, ?, ?)
ON CONFLICT (span, start, queue) DO UPDATE SET sums = excluded.sums
"""
_PRUNE = "DELETE FROM dibs_task_sums WHERE span = ? AND start < ?"
_READ = f"""
SELECT start, sums FROM dibs_task_sums WHERE span = :span AND start >= :start AND start < :end AND {IN_SCOPE}
"""  # noqa: S608


def add(connection: Connection, queue: str, minutes: SumsByStart) -> None:
    """Store sums by the minute as a new row."""
    connection.execute(_ADD, (queue, _pack(minutes)))


def count_new(connection: Connection) -> int:
    """Return the number of rows that have not been folded."""
    return int(connection.execute(_COUNT_NEW).fetchone()[0])


def fold(connection: Connection, now: int) -> bool:
    """Move new rows into their periods, and delete old periods. True: more rows may be left.

    The caller keeps other calls out until its transaction ends.
    """
    new = connection.execute(_TAKE_NEW, (MOST_FOLDED,)).fetchall()
    by_queue: dict[str, SumsByStart] = {}
    for queue, packed in new:
        for minute, tasks in _NEW.decode(zlib.decompress(packed)).items():
            add_sums(by_queue.setdefault(queue, {}).setdefault(minute, {}), tasks)
    for queue, minutes in by_queue.items():
        merge(connection, queue, minutes, now)
    connection.executemany(_PRUNE, [(span, periods.oldest(span, now)) for span in periods.SPANS])
    return len(new) == MOST_FOLDED


def merge(connection: Connection, queue: str, minutes: SumsByStart, now: int) -> None:
    """Add sums by the minute to their periods."""
    rows: dict[tuple[int, int, str], dict[str, TaskSums]] = {}
    for minute, tasks in minutes.items():
        for span, start in periods.rows_of(minute, now):
            add_sums(rows.setdefault((span, start, queue), {}), tasks)
    stored = {key: connection.execute(_GET, key) for key in rows}  # in one round trip
    for key, cursor in stored.items():
        for (packed,) in cursor.fetchall():
            tasks = _PERIOD.decode(zlib.decompress(packed))
            add_sums(tasks, rows[key])
            rows[key] = tasks
    if rows:
        connection.executemany(_PUT, [(*key, _pack(_limited(tasks))) for key, tasks in rows.items()])


def read(
    connection: Connection,
    window: periods.Window,
    step: int | None,
    *,
    prefix: str = "",
    hidden: Collection[str] = (),
) -> SumsByStart:
    """Return the sums of each task by column. See `Ledger.task_sums`."""
    wanted = scope(prefix, hidden)
    columns: SumsByStart = {}

    def count(start: int, tasks: dict[str, TaskSums]) -> None:
        add_sums(columns.setdefault(periods.floor(start, step) if step else window.start, {}), tasks)

    for part in window.parts(step or periods.DAY):
        for start, packed in connection.execute(_READ, part._asdict() | wanted):
            count(start, _PERIOD.decode(zlib.decompress(packed)))
    for (packed,) in connection.execute(_READ_NEW, wanted):
        for minute, tasks in _NEW.decode(zlib.decompress(packed)).items():
            if window.start <= minute < window.end:
                count(minute, tasks)
    return columns


def _limited(tasks: dict[str, TaskSums]) -> dict[str, TaskSums]:
    if len(tasks) > MOST_TASKS:
        other = tasks.pop(OTHER, TaskSums())
        for task in sorted(tasks, key=lambda task: (-tasks[task].ran, -tasks[task].runs))[MOST_TASKS:]:
            other.add(tasks.pop(task))
        tasks[OTHER] = other
    return tasks


def _pack(value: object) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(value), 1)
