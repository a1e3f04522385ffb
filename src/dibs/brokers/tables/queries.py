"""Reads jobs from the ledger's tables, in the SQL broker's database or in the local index of RabbitMQ's ledger.

Begins and ends no transaction. No content of a row makes a read fail, whichever program wrote it.
"""
# ruff: noqa: S608 -- built from constants

import json
import time
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import islice, product, starmap
from typing import Any

import msgspec

from dibs.brokers.tables import tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import BODY, read_time, select_list
from dibs.brokers.tables.states import (
    CANCELLED,
    DEAD,
    DELAYED,
    DONE,
    DUE,
    PARKED,
    PENDING,
    QUEUED,
    READY,
    RUNNING,
    STALLED,
)
from dibs.ledger.job_info import (
    ENDED,
    Backlog,
    Depth,
    Ending,
    JobInfo,
    JobSelection,
    Page,
    Progress,
    RunInfo,
    Status,
    read_cursor,
)
from dibs.ledger.privacy import for_operator
from dibs.model.checkpoints import count_snoozes, read_saved
from dibs.model.headers import SNOOZE_REASON, STEPS, read_tags, user_headers
from dibs.model.message import now_ms
from dibs.model.stored_values import json_of
from dibs.outcome import LARGE_RESULT_BYTES
lazy from dibs.brokers.tables import journal
lazy from dibs.model.body import as_written

#: By the stored state. A job with one of the states `_TIMED` is reported as ready once it is due.
_STATUSES: dict[int, Status] = {
    READY: "ready",
    DELAYED: "delayed",
    PARKED: "delayed",
    PENDING: "pending",
    STALLED: "dead",
    RUNNING: "running",
    DEAD: "dead",
    DONE: "done",
    CANCELLED: "cancelled",
}
_TIMED = DELAYED, PARKED
#: A selection numbers the statuses in this order, which begins with that of their states.
_SELECTABLE: tuple[Status, ...] = ("ready", "delayed", "running", "dead", "done", "cancelled", "pending")
_PENDING_BIT = _SELECTABLE.index("pending")
#: Greater than every `seq`.
_END = 2**63 - 1
#: Sorts after all names.
_LAST_CHARACTER = "\U0010ffff"
#: Up to this many jobs in the selected states are read one by one. If there are more, the newest jobs have enough.
_FEW = 20_000
#: More seconds for a search by a group of errors, which first goes through the index of all dead letters.
_GROUP_BUDGET = 0.5
#: The candidates that one statement checks.
_CHECKED_AT_ONCE = 100
#: The rows that one statement of a scan returns. A server computes all of them, even if the reader needs fewer.
_SCANNED_AT_ONCE = 64
#: The search for a range of time stops at each multiple of this prime, so that the reader can check the clock.
STRIDE = 20_011

#: Its size in bytes, which is known without reading it.
BODY_SIZE = "coalesce((SELECT length(apart.body) FROM dibs_bodies AS apart WHERE job = id), length(body))"

#: Selects the jobs of a namespace. Its parameters come from `scope`.
IN_SCOPE = "queue BETWEEN :low AND :high AND queue NOT IN (SELECT value FROM json_each(:hidden))"

#: The headers that may be shown and searched.
HEADERS = "CASE WHEN private = 0 THEN headers END"
#: The error by which a dead letter is grouped. See `ledger/letter_groups.py`.
LETTER_ERROR = "CASE WHEN private = 0 THEN coalesce(death_error, '') ELSE '' END"


class _Summary(msgspec.Struct, gc=False):
    """The columns of a job that a list shows."""

    seq: int
    id: str
    state: int
    task: str | None
    queue: str
    priority: int
    attempt: int
    crashes: int
    enqueued: int | None
    due: int | None
    expires: int | None
    started: int | None
    ended: int | None
    worker: str | None
    reason: str | None
    error: str | None
    private: int
    headers: str | None
    progress: str | None


_SUMMARIES = f"""
SELECT {select_list(_Summary.__struct_fields__, error="coalesce(death_error, error)", headers=HEADERS, due=DUE)}
FROM dibs_jobs LEFT JOIN dibs_notes ON job = id
"""
# Served by the primary key.
BY_SEQ = _SUMMARIES + "WHERE seq IN (SELECT value FROM json_each(?))"
# Served by the index of the ids.
BY_ID = _SUMMARIES + "WHERE id = ? AND queue || '' BETWEEN ? AND ?"
BY_IDS = _SUMMARIES + "WHERE id IN (SELECT value FROM json_each(?)) AND queue || '' BETWEEN ? AND ?"
# A length is known without reading the value.
WHOLE_DETAILS = f"""
SELECT id, note, result, {BODY}, headers, log, (SELECT asked FROM dibs_cancels AS request WHERE request.job = id),
       length(result)
FROM dibs_jobs LEFT JOIN dibs_notes ON job = id WHERE id IN (SELECT value FROM json_each(?))
"""
_SMALL_RESULT = f" CASE WHEN length(result) <= {LARGE_RESULT_BYTES} THEN result END,"
DETAILS = WHOLE_DETAILS.replace(" result,", _SMALL_RESULT)
PLACES_OF_IDS = """
SELECT seq FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?)) AND +seq < ? ORDER BY +seq DESC
"""
# Served by dibs_runs_of.
_RUNS = """
SELECT job, attempt, started, ended, worker, outcome, error FROM dibs_runs
WHERE job IN (SELECT value FROM json_each(?)) ORDER BY job, rowid
"""
ENQUEUED_IN_RANGE = "coalesce(enqueued, 0) BETWEEN :since AND :last"
RAN_IN_RANGE = "started BETWEEN :since AND :last OR ended BETWEEN :since AND :last"
#: Tells whether a job is selected. `:statuses` has one bit for each selected status.
FITS = f"""
(CAST(:statuses AS BIGINT) IS NULL
 OR (1 << CASE WHEN state IN {_TIMED} THEN CASE WHEN due > :now THEN {DELAYED} ELSE {READY} END
               WHEN state = {PENDING} THEN {_PENDING_BIT} WHEN state = {STALLED} THEN {DEAD}
               ELSE state END) & :statuses <> 0)
AND {IN_SCOPE}
AND (CAST(:task AS TEXT) IS NULL OR task = :task)
AND (CAST(:reason AS TEXT) IS NULL OR reason = :reason)
AND (:skips_stalled = 0 OR coalesce(reason, '') <> 'dependency')
AND (CAST(:error AS TEXT) IS NULL
     OR CASE WHEN state = {DEAD} THEN coalesce(error_group, :error) = :error ELSE attempt > 1 OR crashes > 0 END)
AND (CAST(:since AS BIGINT) IS NULL OR {ENQUEUED_IN_RANGE} OR {RAN_IN_RANGE})
"""
# In the order of the primary key. It reads only the times, which is several times faster than `FITS`.
NEXT_IN_RANGE = f"""
SELECT (SELECT seq FROM dibs_jobs WHERE seq < :before
        AND (seq % {STRIDE} = 0 OR {ENQUEUED_IN_RANGE} OR {RAN_IN_RANGE}) ORDER BY seq DESC LIMIT 1)
"""
# In the order of the primary key. It also yields about one in a thousand other rows, so that the reader can check the
# clock. The divisor is a prime, because the remaining values of `seq` may follow a pattern.
FITTING = f"""
SELECT seq, CASE WHEN {FITS} THEN seq END
FROM dibs_jobs WHERE seq < :before AND (seq % 1021 = 0 OR {FITS}) ORDER BY seq DESC LIMIT :rows
"""
# The same for one task, served by dibs_index_tasks, which only the index of RabbitMQ's ledger has.
_FITTING_OF_TASK = f"""
SELECT seq, CASE WHEN {FITS} THEN seq END
FROM dibs_jobs WHERE task = :task AND seq < :before AND (seq % 1021 = 0 OR {FITS}) ORDER BY seq DESC LIMIT :rows
"""
# Served by the primary key. CASE rules out the indexes of the queues.
FITTING_AMONG = f"""
SELECT seq, seq FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(:seqs))
AND CASE WHEN {FITS} THEN 1 END = 1 ORDER BY seq DESC
"""
# Served by the primary key, the index of the ids and dibs_tags_of. A job's position is its first row in dibs_tags,
# so that the next page may be searched by another of its tags.
FITTING_TAGGED = f"""
SELECT (SELECT min(+number) FROM dibs_tags WHERE job = tag.job), seq, CASE WHEN {FITS} THEN {HEADERS} END, task
FROM dibs_tags AS tag LEFT JOIN dibs_jobs ON id = job
WHERE number IN (SELECT value FROM json_each(:numbers)) ORDER BY number DESC
"""
_IN_QUEUES = "queue BETWEEN :low AND :high"
# Each is served by its state's own index alone. The plus signs keep SQLite from taking the primary key instead.
_PLACES = {
    state: f"SELECT seq FROM dibs_jobs WHERE state = {state} {condition} AND +seq < :before LIMIT :few"
    for state, condition in (
        *((state, f"AND {_IN_QUEUES}") for state in (*QUEUED, DEAD)),
        *((RUNNING, ""), (DONE, f"AND state >= {DONE}"), (CANCELLED, f"AND state >= {DONE}")),
    )
}
# Served by dibs_dead alone.
PLACES_IN_GROUP = f"""
SELECT seq FROM dibs_jobs WHERE state = {DEAD} AND queue BETWEEN :low AND :high AND +seq < :before
AND coalesce(error_group, :error) = :error LIMIT :few
"""
_QUEUES = "SELECT name FROM dibs_queues WHERE name BETWEEN ? AND ?"
# Reads the whole table.
TASKS = """
SELECT DISTINCT task FROM dibs_jobs WHERE task IS NOT NULL
AND queue || '' BETWEEN :low AND :high AND queue NOT IN (SELECT value FROM json_each(:hidden))
"""
_HAS_QUEUE = "SELECT 1 FROM dibs_queues WHERE name = ?"
# Each is served by its state's own index. A row is a task and a number of jobs. They do not group, so that the reader
# can check the clock.
BACKLOG = tuple(
    f"SELECT task, 1 FROM dibs_jobs WHERE state = {state} AND queue = ? LIMIT ?"
    for state in QUEUED
    if state != STALLED
)
#: The jobs that are counted between two checks of the clock.
_BATCH = 10_000
#: The most jobs of one queue and state that are counted by task. A server's answer cannot be cut short by the clock.
_MOST_COUNTED = 1_000_000
# Served by the index of the ids.
ENDINGS = f"""
SELECT id, state, private, task, length(result), result, note, reason, coalesce(death_error, error) FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND (+state >= {DEAD} OR +state = {STALLED})
AND queue || '' BETWEEN ? AND ?
"""
CUT_ENDINGS = ENDINGS.replace(" result,", _SMALL_RESULT)
EXISTING = "SELECT id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?)) AND queue || '' BETWEEN ? AND ?"
_PROGRESS = msgspec.json.Decoder(Progress)
_LOG = msgspec.json.Decoder(list[str])


def scope(prefix: str, hidden: Collection[str]) -> dict[str, str]:
    """Return the parameters of `IN_SCOPE`.

    Args:
        prefix: the namespace with its dot, or "".
        hidden: the stored names of other apps' queues that begin with the prefix.
    """
    return {"low": prefix, "high": prefix + _LAST_CHARACTER, "hidden": json.dumps(list(hidden))}


def job(
    connection: Connection,
    id: str,  # noqa: A002
    *,
    prefix: str = "",
    now: int | None = None,
    is_index: bool = False,
    depth: Depth = "details",
) -> JobInfo | None:
    """Return a job with its details, or None if it is unknown.

    Args:
        connection: to a file that has the tables.
        id: the job's.
        prefix: the namespace with its dot, or "".
        now: in ms since 1970; None is the current time.
        is_index: the tables are RabbitMQ's index, whose jobs lack the header `STEPS`.
        depth: how much to read.
    """
    row = connection.execute(BY_ID, (id, prefix, prefix + _LAST_CHARACTER)).fetchone()
    if row is None:
        return None
    info = _to_info(_Summary(*row), now=now_ms() if now is None else now, prefix=prefix)
    return _detailed(connection, [info], depth, is_index=is_index).get(info.id, info)


def find(
    connection: Connection,
    ids: Collection[str],
    *,
    prefix: str = "",
    now: int | None = None,
    is_index: bool = False,
    depth: Depth = "details",
) -> list[JobInfo]:
    """Return the known jobs among these. See `Ledger.find`, and `job` for the options."""
    now = now_ms() if now is None else now
    rows = connection.execute(BY_IDS, (json.dumps(list(ids)), prefix, prefix + _LAST_CHARACTER)).fetchall()
    found = [_to_info(_Summary(*row), now=now, prefix=prefix) for row in rows]
    detailed = _detailed(connection, [info for info in found if info.status in ENDED], depth, is_index=is_index)
    return [detailed.get(info.id, info) for info in found]


def jobs(
    connection: Connection,
    selection: JobSelection,
    *,
    prefix: str = "",
    hidden: Collection[str] = (),
    limit: int,
    after: str | None = None,
    now: int | None = None,
    budget: float = 0.07,
    has_tasks: bool = False,
) -> Page:
    """Return a page of the selected jobs. The job that was last put into its queue comes first.

    If few jobs are in the selected states, only those are read. Otherwise all jobs, or all of the task or tag, are
    read from the newest on, until the page is full or the budget is spent.

    Args:
        connection: to a file that has the tables.
        selection: the conditions.
        prefix, hidden: see `scope`.
        limit: the most jobs to return.
        after: `next` of the page before.
        now: in ms since 1970; None is the current time.
        budget: seconds that the search may take.
        has_tasks: the file has an index of the tasks, named dibs_index_tasks.
    """
    deadline = time.monotonic() + budget
    now = now_ms() if now is None else now
    if selection.error is not None:
        asked = _SELECTABLE if selection.statuses is None else selection.statuses
        selection = msgspec.structs.replace(selection, statuses=frozenset(asked) - {"done", "cancelled"})
        deadline += _GROUP_BUDGET
    wanted = parameters(selection, prefix, hidden, now, None if after is None else read_cursor(after))
    if lacks_queue(connection, selection, prefix):
        return Page([], None)
    found: list[int] = []
    position, is_cut = 0, False
    candidates = _candidates(connection, wanted, selection, has_tasks=has_tasks)
    if selection.error is not None:
        candidates = _in_group(connection, candidates, selection.error, now)
    for position, seq in candidates:  # noqa: B007 -- the cursor
        if seq is not None:
            found.append(seq)
            if len(found) == limit:
                break
        elif time.monotonic() > deadline:
            is_cut = True
            break
    rows = {row.seq: row for row in starmap(_Summary, connection.execute(BY_SEQ, (json.dumps(found),)))}
    infos = [for_operator(_to_info(rows[seq], now=now, prefix=prefix)) for seq in found if seq in rows]
    return Page(infos, str(position) if is_cut or len(found) == limit else None, is_cut)


def plan_scan(
    connection: Connection,
    selection: JobSelection,
    before: int | None,
    *,
    prefix: str,
    hidden: Collection[str],
    now: int,
) -> tuple[dict[str, Any], list[int] | None]:
    """Return the parameters of `FITS`, and the `seq` of each candidate, downwards, if there are few."""
    wanted = parameters(selection, prefix, hidden if selection.queue is None else (), now, before)
    return wanted, [] if lacks_queue(connection, selection, prefix) else _places(connection, wanted, selection, _FEW)


def parameters(
    selection: JobSelection, prefix: str, hidden: Collection[str], now: int, before: int | None
) -> dict[str, Any]:
    """Return the parameters of `FITS`."""
    statuses = selection.statuses
    wanted = {
        "statuses": None if statuses is None else sum(1 << _SELECTABLE.index(status) for status in statuses),
        **scope(prefix, hidden),
        "task": selection.task,
        "reason": selection.reason,
        "skips_stalled": int(selection.skips_stalled),
        "error": selection.error,
        "since": selection.since if selection.until is None else selection.since or 0,
        "last": _END if selection.until is None else selection.until - 1,
        "now": now,
        "before": _END if before is None else before,
    }
    if selection.queue is not None:
        wanted["low"] = wanted["high"] = prefix + selection.queue
    return wanted


def lacks_queue(connection: Connection, selection: JobSelection, prefix: str) -> bool:
    """Tell whether the selected queue is unknown. A typo in its name would otherwise cost a scan of all jobs."""
    queue = selection.queue
    return queue is not None and connection.execute(_HAS_QUEUE, (prefix + queue,)).fetchone() is None


def queues(connection: Connection, *, prefix: str = "", hidden: Collection[str] = ()) -> frozenset[str]:
    """Return the names of the known queues. See `scope` for the arguments."""
    rows = connection.execute(_QUEUES, (prefix, prefix + _LAST_CHARACTER)).fetchall()
    return frozenset(name.removeprefix(prefix) for (name,) in rows if name not in hidden)


def tasks(connection: Connection, *, prefix: str = "", hidden: Collection[str] = ()) -> frozenset[str]:
    """Return the names of the tasks that have recorded jobs. See `scope` for the arguments."""
    return frozenset(task for (task,) in connection.execute(TASKS, scope(prefix, hidden)))


def backlog(
    connection: Connection, *, prefix: str = "", hidden: Collection[str] = (), budget: float = 3.0
) -> Backlog:
    """Return how many jobs are ready or delayed, by queue and task.

    Args:
        connection: to a file that has the tables.
        prefix, hidden: see `scope`.
        budget: seconds that counting may take.
    """
    deadline = time.monotonic() + budget
    found: Counter[tuple[str, str | None]] = Counter()
    is_cut = False
    for queue, statement in product(sorted(queues(connection, prefix=prefix, hidden=hidden)), BACKLOG):
        rows = connection.execute(statement, (prefix + queue, _MOST_COUNTED + 1))
        counted: Counter[tuple[str | None, int]] = Counter()
        is_late = False
        while not is_late and (batch := rows.fetchmany(_BATCH)):
            counted.update(batch)
            is_late = time.monotonic() > deadline
        counts = Counter({(queue, task): count * times for (task, count), times in counted.items()})
        found += counts
        if is_late:
            return Backlog(dict(found), is_cut=True)
        is_cut |= counts.total() > _MOST_COUNTED
    return Backlog(dict(found), is_cut)


def endings(
    connection: Connection, ids: Collection[str], *, prefix: str = "", may_cut: bool = False
) -> dict[str, Ending]:
    """Return the endings of the ended jobs among these. See `job` for `prefix`, and `Ending.is_cut`."""
    bounds = prefix, prefix + _LAST_CHARACTER
    rows = connection.execute(CUT_ENDINGS if may_cut else ENDINGS, (json.dumps(list(ids)), *bounds)).fetchall()
    return {job_id: to_ending(values) for job_id, *values in rows}


def outcomes(
    connection: Connection, ids: Collection[str], *, prefix: str, missing: Ending | None, may_cut: bool = False
) -> dict[str, Ending | None]:
    """Return `endings`, and `missing` for each id that no job has. Unfinished jobs are left out."""
    ended = endings(connection, ids, prefix=prefix, may_cut=may_cut)
    if not (left := [job_id for job_id in ids if job_id not in ended]):
        return {**ended}
    rows = connection.execute(EXISTING, (json.dumps(left), prefix, prefix + _LAST_CHARACTER))
    existing = {job_id for (job_id,) in rows}
    return {**ended, **{job_id: missing for job_id in left if job_id not in existing}}


def _candidates(
    connection: Connection, wanted: dict[str, Any], selection: JobSelection, *, has_tasks: bool
) -> Iterator[tuple[int, int | None]]:
    """Yield positions for the cursor, downwards, each with the `seq` of a selected job or with None.

    None marks a place where the search may stop. One follows each full batch, so a few jobs are searched to the end.
    """
    if selection.tags:
        yield from _tagged(connection, wanted, selection)
        return
    few = _places(connection, wanted, selection, _FEW)
    if few is None:
        if has_tasks and selection.task is not None:
            yield from _scan(connection, _FITTING_OF_TASK, wanted)
        elif selection.until is not None:
            yield from _scan_range(connection, wanted)
        else:
            yield from _scan(connection, FITTING, wanted)
        return
    for first in range(0, len(few), _CHECKED_AT_ONCE):
        batch = few[first : first + _CHECKED_AT_ONCE]
        yield from connection.execute(FITTING_AMONG, wanted | {"seqs": json.dumps(batch)})
        if batch[-1] != few[-1]:
            yield batch[-1], None


def _in_group(
    connection: Connection, candidates: Iterator[tuple[int, int | None]], group: str, now: int
) -> Iterator[tuple[int, int | None]]:
    """Check the candidates' errors, which `FITS` cannot do for a job without a stored group."""
    while batch := list(islice(candidates, _SCANNED_AT_ONCE)):
        rows = connection.execute(BY_SEQ, (json.dumps([seq for _, seq in batch if seq is not None]),)).fetchall()
        fit = {row.seq for row in starmap(_Summary, rows) if _to_info(row, now=now, prefix="").error_group == group}
        yield from ((position, seq) for position, seq in batch if seq in fit)
        if len(batch) == _SCANNED_AT_ONCE:
            yield batch[-1][0], None  # the only place to stop, so that no page repeats the work of another


def _scan(connection: Connection, statement: str, wanted: dict[str, Any]) -> Iterator[tuple[int, int | None]]:
    """Yield the rows of a statement that reads downwards from `before`, and run it again until they end."""
    window, count = wanted | {"rows": _SCANNED_AT_ONCE}, _SCANNED_AT_ONCE
    while count == _SCANNED_AT_ONCE:
        count = 0
        for position, seq in connection.execute(statement, window):
            yield position, seq
            window, count = window | {"before": position}, count + 1


def _scan_range(connection: Connection, wanted: dict[str, Any]) -> Iterator[tuple[int, int | None]]:
    """Skip the jobs that are newer than a range of time, and scan the others.

    A binary search would miss jobs: a retry or a replay gives an old job a new `seq`.
    """
    while (seq := connection.execute(NEXT_IN_RANGE, wanted).fetchone()[0]) is not None:
        if seq % STRIDE:
            yield from _scan(connection, FITTING, wanted | {"before": seq + 1})
            return
        yield connection.execute(FITTING_AMONG, wanted | {"seqs": json.dumps([seq])}).fetchone() or (seq, None)
        wanted = wanted | {"before": seq}


def _tagged(
    connection: Connection, wanted: dict[str, Any], selection: JobSelection
) -> Iterator[tuple[int, int | None]]:
    """Yield candidates from the smallest set: the jobs with one of the tags, or those in the selected states."""
    has_choice = len(selection.tags) > 1 or selection.statuses is not None
    counts = {tag: tags.count(connection, tag, _FEW) if has_choice else 0 for tag in selection.tags}
    rarest = min(counts, key=counts.__getitem__)
    few = _places(connection, wanted | {"before": _END}, selection, counts[rarest])
    numbers = tags.search(connection, rarest, wanted["before"], few)
    while batch := list(islice(numbers, _CHECKED_AT_ONCE)):
        rows = connection.execute(FITTING_TAGGED, wanted | {"numbers": json.dumps(batch)}).fetchall()
        for position, seq, headers, task in rows:
            if headers and task not in selection.private_tasks and tags.match(selection.tags, headers):
                yield position, seq
        if rows and len(batch) == _CHECKED_AT_ONCE:
            yield rows[-1][0], None


def _places(connection: Connection, wanted: dict[str, Any], selection: JobSelection, most: int) -> list[int] | None:
    """Return each `seq` of the selected ids or states, downwards. None if the states have more than `most` jobs."""
    if selection.ids is not None:
        named = json.dumps(list(selection.ids))
        return [seq for (seq,) in connection.execute(PLACES_OF_IDS, (named, wanted["before"]))]
    if selection.statuses is None:
        return None
    states = states_of(selection.statuses) - ({STALLED} if selection.skips_stalled else set())
    is_of_group = selection.error is not None
    found: list[int] = []
    for state in states:
        statement = PLACES_IN_GROUP if is_of_group and state == DEAD else _PLACES[state]
        found += [seq for (seq,) in connection.execute(statement, {**wanted, "few": most + 1 - len(found)})]
        if len(found) > most:
            return None
    return sorted(found, reverse=True)


def _to_info(row: _Summary, *, now: int, prefix: str) -> JobInfo:
    return JobInfo(
        id=row.id,
        task=row.task,
        queue=row.queue.removeprefix(prefix),
        status=to_status(row.state, row.due, now),
        priority=row.priority,
        attempt=max(1, row.attempt),
        crashes=max(0, row.crashes),
        enqueued=read_time(row.enqueued),
        due=read_time(row.due),
        expires=read_time(row.expires),
        started=read_time(row.started),
        ended=read_time(row.ended),
        worker=row.worker,
        reason=row.reason,
        error=None if row.private and row.reason != "dependency" else row.error,
        progress=_decode(_PROGRESS, row.progress),
        is_private=bool(row.private),
        tags=read_tags(tags.read_headers(row.headers)),
    )


def to_status(state: int, due: int | None, now: int) -> Status:
    """Return the status of a job with this stored state and time."""
    return "ready" if state in _TIMED and (due or 0) <= now else _STATUSES.get(state, "cancelled")


def states_of(statuses: Collection[Status]) -> set[int]:
    """Return the stored states that jobs with these statuses can have."""
    states = {state for state, status in _STATUSES.items() if status in statuses}
    return states.union(_TIMED) if "ready" in statuses else states


def _detailed(connection: Connection, infos: list[JobInfo], depth: Depth, *, is_index: bool) -> dict[str, JobInfo]:
    """Return these jobs by id, with the fields that a list leaves out.

    A job may be missing, because RabbitMQ's index is read without a transaction.
    """
    if depth == "summary" or not (by_id := {info.id: info for info in infos}):
        return {}
    ids = (json.dumps(list(by_id)),)
    details = connection.execute(WHOLE_DETAILS if depth == "whole" else DETAILS, ids)
    earlier = connection.execute(_RUNS, ids)
    runs: dict[str, list[list[Any]]] = {}
    for job_id, *run in earlier:
        runs.setdefault(job_id, []).append(run)
    found, with_steps = {}, []
    for job_id, *own in details:
        found[job_id] = _with_details(by_id[job_id], own, runs.get(job_id, []))
        if (is_index or STEPS in tags.read_headers(own[3])) and not found[job_id].is_private:
            with_steps.append(job_id)
    for job_id, steps in journal.read_steps(connection, with_steps).items() if with_steps else ():
        found[job_id] = msgspec.structs.replace(found[job_id], steps=steps)
    return found


def _with_details(info: JobInfo, details: list[Any], run_rows: list[list[Any]]) -> JobInfo:
    note, result, body, stored_headers, log, asked, result_bytes = details
    headers = tags.read_headers(stored_headers)
    reason = headers.get(SNOOZE_REASON)
    runs = [_to_run(row, is_private=info.is_private) for row in run_rows]
    if info.status in ENDED and info.started is not None:
        runs.append(
            RunInfo(
                attempt=info.attempt,
                started=info.started,
                ended=info.ended,
                worker=info.worker,
                outcome=info.status,
                error=info.error if info.status == "dead" else None,
            )
        )
    runs.sort(key=lambda run: run.started or 0)  # RabbitMQ's index stores them in any order
    return msgspec.structs.replace(
        info,
        body=None if info.is_private or (note is not None and not body) else as_written(body, headers),
        headers={} if info.task is None or info.is_private else user_headers(headers),
        result=None if info.is_private or result is None else json_of(result),
        note=_note_of_large(result_bytes, note) if result_bytes and result is None else note,
        cancel_asked=read_time(asked) if info.status == "running" else None,
        runs=runs,
        log=_decode(_LOG, log) or [],
        checkpoints={} if info.is_private or info.status in ("done", "cancelled") else _to_checkpoints(headers),
        snoozes=count_snoozes(headers),
        snooze_reason=("" if info.is_private else reason) if isinstance(reason, str) else None,
    )


def _note_of_large(result_bytes: int, note: str | None) -> str:
    return f"{note or ''} The result has {result_bytes:,} bytes, too many to show. `dibs result` prints it.".lstrip()


def _to_checkpoints(headers: dict[str, Any]) -> dict[str, Any]:
    try:
        return {name: msgspec.json.decode(value) for name, value in read_saved(headers).values.items()}
    except msgspec.DecodeError, ValueError, RecursionError:
        return {}


def _to_run(values: list[Any], *, is_private: bool) -> RunInfo:
    attempt, started, ended, worker, outcome, error = values
    return RunInfo(
        attempt=attempt,
        started=read_time(started),
        ended=read_time(ended),
        worker=worker,
        outcome=outcome,
        error=None if is_private else error,
    )


def to_ending(values: list[Any]) -> Ending:
    """Return the ending for the columns of `ENDINGS` after the id."""
    state, private, task, result_bytes, result, note, reason, error = values
    if state in (DEAD, STALLED):  # the error of a stalled job is about another job
        return Ending(status="dead", reason=reason, error=None if private and reason != "dependency" else error)
    if state == DONE and private:
        return Ending(status="done", note=note)
    if state == DONE:
        return Ending(status="done", result=result, note=note, task=task, is_cut=bool(result_bytes) and not result)
    return Ending(status="cancelled")


def _decode(decoder: msgspec.json.Decoder[Any], text: str | None) -> Any:
    try:
        return None if text is None else decoder.decode(text)
    except msgspec.DecodeError:
        return None
