"""Recent history in the ledger's tables: the statistics of queues, and runs in the order of their ends.

The statistics are written by the minute, once per batch of outcomes. Old minutes are merged into hours.
Begins and ends no transaction.
"""
# ruff: noqa: S608 -- built from constants

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.tables import occupied, states
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.brokers.tables.schema import insert_into, select_list
from dibs.ledger.periods import HOUR, Window, oldest
from dibs.ledger.statistics import MINUTE, Failure, Minute, PastRun, PastRuns
from dibs.ledger.tally import MinuteSums, Sums
lazy from dibs.brokers.tables.ledger import error_counts

#: Finished jobs are searched by their `keep`. This is the most values of `keep` that are searched.
_KEEPS = 8
#: The runs that are read per wanted failure, because one job may have failed several times recently.
_MOST = 4

_PLUS = """
done = done + ?3, retried = retried + ?4, dead = dead + ?5, cancelled = cancelled + ?6, runs = runs + ?7,
ran = ran + ?8, waits = waits + ?9, waited = waited + ?10, longest = max(longest, ?11)
"""
# Both are served by the primary key. One statement with RETURNING would open a temporary table for each batch.
_ADD_TO_COUNTED = f"UPDATE dibs_minutes SET {_PLUS} WHERE minute = ?1 AND queue = ?2 AND depth IS NOT NULL"
_ADD = f"""
{insert_into("dibs_minutes", ("minute", "queue", *Sums.__struct_fields__))}
ON CONFLICT (minute, queue) DO UPDATE SET {_PLUS}
"""
# A queue in which nothing has ended in that minute has no row yet.
SET_DEPTH = """
INSERT INTO dibs_minutes (minute, queue, done, retried, dead, cancelled, runs, ran, waits, waited, longest, depth)
VALUES (:minute, :queue, 0, 0, 0, 0, 0, 0, 0, 0, 0, :depth)
ON CONFLICT (minute, queue) DO UPDATE SET depth = excluded.depth
"""
# Served by dibs_ready, dibs_by_due and the primary key, with one lookup for each queue that has waiting jobs.
UNCOUNTED = f"""
SELECT name FROM ({occupied.WITH_WAITING}) AS waiting
WHERE (SELECT depth FROM dibs_minutes WHERE minute = :minute AND queue = name AND depth IS NOT NULL LIMIT 1) IS NULL
"""
_COUNTERS = ", ".join((*Sums.__struct_fields__, "depth"))
#: The expression that combines several rows, for each counter.
TOTALS = {name: f"CAST(sum({name}) AS bigint)" for name in Sums.__struct_fields__} | {
    "longest": "max(longest)",
    "depth": "max(depth)",
}
# These four are served by the primary key and by dibs_hours_in_order.
ADD_HOURS = f"""
INSERT INTO dibs_hours (hour, queue, {_COUNTERS})
SELECT minute - minute % {HOUR}, queue, {", ".join(TOTALS.values())} FROM dibs_minutes WHERE minute < ? GROUP BY 1, 2
"""
_PRUNE = "DELETE FROM dibs_minutes WHERE minute < ?"
_PRUNE_HOURS = "DELETE FROM dibs_hours WHERE hour < ?"
_COLUMNS = f"""
SELECT minute - minute % :step, substr(queue, length(:low) + 1), {", ".join(TOTALS.values())} FROM (
    SELECT minute, queue, {_COUNTERS} FROM dibs_minutes WHERE minute >= :start AND minute < :end
    UNION ALL SELECT hour, queue, {_COUNTERS} FROM dibs_hours WHERE hour >= :start AND hour < :end) AS periods
WHERE {IN_SCOPE} GROUP BY 1, 2 ORDER BY 1, 2
"""
MINUTES = f"""
SELECT {select_list(Minute.__struct_fields__, start="minute", queue="substr(queue, length(:low) + 1)")}
FROM dibs_minutes WHERE minute >= :since AND {IN_SCOPE} ORDER BY minute
"""
# The values of `keep` among the newest jobs.
_RECENT_KEEPS = "SELECT DISTINCT keep FROM (SELECT keep FROM dibs_jobs ORDER BY seq DESC LIMIT 500) AS newest LIMIT ?"
# Served by dibs_over. The range has all jobs with this `keep` that ended in the period, and some others. The last two
# columns tell whether a job is selected, and back to which time the jobs with this `keep` have been read.
OVER = f"""
SELECT id, task, queue, attempt, started, ended, worker, state,
       ended >= :since AND started IS NOT NULL AND {IN_SCOPE}, ended + keep - :keep
FROM dibs_jobs
WHERE state = :state AND state >= {states.DONE} AND ended + keep BETWEEN :since + :keep AND :now + :keep
ORDER BY ended + keep DESC LIMIT :limit
"""
# Served by dibs_dead, with one lookup per queue. It is read only as far as the merged result needs.
DEAD = f"""
SELECT id, task, queue, attempt, started, ended, worker, state FROM dibs_jobs
WHERE state = {states.DEAD} AND queue = :queue AND ended >= :since AND started IS NOT NULL
ORDER BY ended DESC LIMIT :limit
"""
# Newest first by the row's number. A deleted job has no runs.
RUNS = f"""
SELECT job, task, queue, past.attempt, past.started, past.ended, past.worker, outcome
FROM (SELECT * FROM dibs_runs ORDER BY rowid DESC LIMIT :limit) AS past JOIN dibs_jobs ON dibs_jobs.id = job
WHERE past.ended >= :since AND past.started IS NOT NULL AND {IN_SCOPE}
"""
# Served by dibs_dead, with one lookup per queue. It is read only as far as the merged result needs.
DEAD_LAST = f"""
SELECT id, task, queue, attempt, coalesce(ended, 0), worker, 'dead', reason, coalesce(death_error, error), private
FROM dibs_jobs WHERE state = {states.DEAD} AND queue = :queue AND coalesce(reason, '') <> 'dependency'
ORDER BY ended DESC LIMIT :limit
"""
# Newest first by the row's number. Runs whose job has since ended or been replayed are left out.
FAILED_LAST = f"""
SELECT job, task, queue, past.attempt, coalesce(past.ended, 0), past.worker, outcome, NULL, past.error, private
FROM (SELECT * FROM dibs_runs ORDER BY rowid DESC LIMIT :most) AS past JOIN dibs_jobs ON dibs_jobs.id = job
WHERE state < {states.DEAD} AND {IN_SCOPE} AND outcome IN ('retry', 'lost') AND NOT EXISTS (
    SELECT 1 FROM dibs_runs AS later
    WHERE later.job = past.job AND later.outcome = 'dead' AND later.ended >= past.ended)
"""
_OUTCOMES = {3: "dead", 4: "done", 5: "cancelled"}


class Begun(NamedTuple):
    """A minute of a queue whose waiting jobs have not been counted yet."""

    minute: int
    #: With the namespace.
    queue: str


def add(connection: Connection, tally: MinuteSums) -> list[Begun]:
    """Add a batch's sums, and return the minutes whose waiting jobs must still be counted."""
    begun = []
    for minute, queue, sums in tally.rows():
        values = minute, queue, *msgspec.structs.astuple(sums)
        if not connection.execute(_ADD_TO_COUNTED, values).rowcount:
            connection.execute(_ADD, values)
            begun.append(Begun(minute, queue))
    return begun


def uncounted(connection: Connection, minute: int) -> list[str]:
    """Return the stored names of the queues that have waiting jobs, and no count in this minute."""
    return [name for (name,) in connection.execute(UNCOUNTED, {"minute": minute})]


def set_depths(connection: Connection, depths: Mapping[Begun, int]) -> None:
    """Store the numbers of waiting jobs, and prune the statistics."""
    connection.executemany(SET_DEPTH, [{**each._asdict(), "depth": count} for each, count in depths.items()])
    forget(connection, max(each.minute for each in depths))


def forget(connection: Connection, now: int) -> None:
    """Merge the minutes that are too old into hours, and delete the hours and counts of errors that are too old."""
    connection.execute(ADD_HOURS, (oldest(MINUTE, now),))
    connection.execute(_PRUNE, (oldest(MINUTE, now),))
    connection.execute(_PRUNE_HOURS, (oldest(HOUR, now),))
    error_counts.forget(connection, now)


def minutes(connection: Connection, since: int, *, prefix: str = "", hidden: Collection[str] = ()) -> list[Minute]:
    """Return the statistics by minute and queue. See `Ledger.minutes`."""
    rows = connection.execute(MINUTES, {"since": since - since % MINUTE, **scope(prefix, hidden)})
    return [Minute(**dict(zip(Minute.__struct_fields__, row, strict=True))) for row in rows]


def queue_sums(
    connection: Connection, window: Window, step: int, *, prefix: str = "", hidden: Collection[str] = ()
) -> list[Minute]:
    """Return the statistics by column and queue. See `Ledger.queue_sums`."""
    rows = connection.execute(_COLUMNS, {**window._asdict(), "step": step, **scope(prefix, hidden)})
    return [Minute(**dict(zip(Minute.__struct_fields__, row, strict=True))) for row in rows]


def runs(
    connection: Connection,
    since: int,
    *,
    now: int,
    limit: int,
    prefix: str = "",
    hidden: Collection[str] = (),
) -> PastRuns:
    """Return the runs that ended since then, the latest first. See `Ledger.runs`.

    If jobs have many different values of `keep`, some runs may be left out.
    """
    wanted = {"since": since, "now": now, "limit": limit, **scope(prefix, hidden)}
    queues = occupied.read(connection, occupied.WITH_DEAD, prefix=prefix, hidden=hidden)
    read = partial(_to_run, prefix=prefix)
    dead = [map(read, connection.execute(DEAD, {**wanted, "queue": queue})) for queue in queues]
    failed = [*map(read, connection.execute(RUNS, wanted)), *islice(merge(*dead, key=_latest), limit)]
    failed = sorted(failed, key=_latest)[:limit]
    ended, whole_since = [run for run in failed if run.outcome == "fan-out"], since
    failed = [run for run in failed if run.outcome != "fan-out"]
    for (keep,) in connection.execute(_RECENT_KEEPS, (_KEEPS,)).fetchall():
        for state in (states.DONE, states.CANCELLED):
            rows = connection.execute(OVER, {**wanted, "keep": keep, "state": state}).fetchall()
            if len(rows) == limit:
                *_, checked_since = rows[-1]
                whole_since = max(whole_since, checked_since)
            ended += [read(run) for *run, is_selected, _ in rows if is_selected]
    ended.sort(key=_latest)
    if len(ended) > limit:
        whole_since = max(whole_since, ended[limit - 1].ended)
    ended = [run for run in ended[:limit] if run.ended >= whole_since]
    found = {(run.id, run.attempt, run.started): run for run in failed + ended}
    return PastRuns(sorted(found.values(), key=_latest), whole_since)


def failures(connection: Connection, *, limit: int, prefix: str = "", hidden: Collection[str] = ()) -> list[Failure]:
    """Return the latest failures of dead and unfinished jobs. See `Ledger.failures`."""
    wanted = {"limit": limit, "most": _MOST * limit, **scope(prefix, hidden)}
    queues = occupied.read(connection, occupied.WITH_DEAD, prefix=prefix, hidden=hidden)
    read = partial(_to_failure, prefix=prefix)
    dead = [map(read, connection.execute(DEAD_LAST, {**wanted, "queue": queue})) for queue in queues]
    again = sorted(map(read, connection.execute(FAILED_LAST, wanted)), key=_when)
    found: dict[str, Failure] = {}
    for failure in merge(*dead, again, key=_when):
        found.setdefault(failure.id, failure)
        if len(found) == limit:
            break
    return list(found.values())


def _when(failure: Failure) -> int:
    return -failure.at


def _to_failure(row: tuple[Any, ...], prefix: str) -> Failure:
    job_id, task, queue, attempt, at, worker, outcome, reason, error, private = row
    return Failure(
        id=job_id,
        task=task,
        queue=queue.removeprefix(prefix),
        attempt=attempt,
        at=at,
        worker=worker,
        outcome=outcome,
        reason=reason,
        error=None if private else error,
        is_private=bool(private),
    )


def _latest(run: PastRun) -> int:
    return -run.ended


def _to_run(row: Sequence[Any], prefix: str) -> PastRun:
    job_id, task, queue, attempt, started, ended, worker, outcome = row
    return PastRun(
        id=job_id,
        task=task,
        queue=queue.removeprefix(prefix),
        attempt=attempt,
        started=started,
        ended=ended,
        worker=worker,
        outcome=outcome if isinstance(outcome, str) else _OUTCOMES.get(outcome, "done"),
    )
