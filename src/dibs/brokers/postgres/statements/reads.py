"""PostgreSQL's versions of the read statements that depend on the layout of the tables, or on a lazy cursor."""
# ruff: noqa: S608 -- built from constants

import re

from dibs.brokers.postgres.editing import swap
from dibs.brokers.sql import app_scope, snoozes
from dibs.brokers.sql.admin import dead_letters, moving
from dibs.brokers.sql.gate import covers
from dibs.brokers.sql.gate.table import HEADER
from dibs.brokers.sql.ledger import glances
from dibs.brokers.sql.reconciling import reading
from dibs.brokers.tables import queries, ready, tags
from dibs.brokers.tables.ledger import bulk_reads, letter_groups, queue_stats, unfinished
from dibs.brokers.tables.queries import FITS, IN_SCOPE
from dibs.brokers.tables.schema import select_list
from dibs.brokers.tables.states import CANCELLED, DEAD, DELAYED, DONE, PARKED, READY
from dibs.ledger.statistics import Minute
from dibs.outcome import LARGE_RESULT_BYTES

#: The bits of `:statuses` that select finished jobs.
_FINISHED = 1 << DONE | 1 << CANCELLED
# Served by the primary keys. OFFSET hides the selection from the planner, which sorts all jobs if it expects few
# to fit. A table without a selected state is skipped, so that a backlog does not hide the finished jobs, nor the
# reverse. Finished jobs have no lane.
_NEWEST = f"""(
    SELECT * FROM dibs_jobs WHERE seq < :before
    AND (lane IS NULL AND (CAST(:statuses AS BIGINT) & {_FINISHED} > 0) IS NOT FALSE
         OR lane IS NOT NULL AND (CAST(:statuses AS BIGINT) & ~{_FINISHED} > 0) IS NOT FALSE)
    ORDER BY seq DESC OFFSET 0) AS newest"""
_CALLS = (
    f"SELECT {bulk_reads.COLUMNS} FROM {_NEWEST} "
    f"WHERE {bulk_reads.IS_MILESTONE} OR {FITS} ORDER BY seq DESC LIMIT :rows"
)
_FITTING = f"""
SELECT seq, CASE WHEN {FITS} THEN seq END FROM {_NEWEST}
WHERE seq % 1021 = 0 OR {FITS} ORDER BY seq DESC LIMIT :rows
"""
# Reads the whole table. Looking up each job's queue takes far longer, and is needed only if apps share the schema.
_TASKS = f"""
SELECT DISTINCT task FROM dibs_calls AS call WHERE task IS NOT NULL AND (
    (SELECT bool_and({IN_SCOPE}) FROM (SELECT name AS queue FROM dibs_queues) AS known)
    OR (SELECT {IN_SCOPE} FROM dibs_jobs AS job WHERE job.seq = call.seq))
"""
# The server groups, which saves sending a row for each job.
_BACKLOG = {
    statement: f"SELECT task, count(*) FROM ({statement}) AS counted GROUP BY task" for statement in queries.BACKLOG
}

# Served by dibs_ready, in its order. A priority has two lanes.
_NEXT_PRIORITY = f"""
SELECT max(lane) / 2 FROM dibs_states WHERE state = {READY} AND queue = ? AND lane < 2 * least(CAST(? AS bigint), 10)
"""
_READY = f"""
SELECT id, enqueued, due FROM dibs_jobs WHERE state = {READY} AND queue = ?1 AND lane BETWEEN 2 * ?2 AND 2 * ?2 + 1
ORDER BY lane DESC, xid, seq LIMIT ?3
"""
_NEXT_TO_MOVE = f"""
{moving.CANDIDATES} WHERE state = {READY} AND queue = ? AND {moving.IS_MOVABLE} ORDER BY lane DESC, xid, seq LIMIT ?
"""
# Served by dibs_dead alone, and then by the primary keys. The wide rows of other groups' letters are never read.
_DEAD_RANGE = f"""
FROM dibs_jobs WHERE seq = ANY(ARRAY(SELECT seq {swap(dead_letters.RANGE, "dibs_jobs", "dibs_states")}))
AND lane IS NOT NULL ORDER BY ended, seq
"""

_UNFINISHED = f"= ANY(ARRAY({swap(unfinished.PLACES, 'dibs_jobs', 'dibs_states')})) AND lane IS NOT NULL"

_TOTALS = queue_stats.TOTALS | {"start": "minute", "queue": "substr(queue, length(:low) + 1)"}
# Served by dibs_minutes_in_order. A minute of a queue may have many rows.
_MINUTES = f"""
SELECT {select_list(Minute.__struct_fields__, **_TOTALS)}
FROM dibs_minutes WHERE minute >= :since AND {IN_SCOPE} GROUP BY minute, queue ORDER BY minute, queue
"""
# It deletes the minutes that it reads, so two workers never add the same one.
_ADD_HOURS = f"""
WITH gone AS (DELETE FROM dibs_minutes WHERE minute < ? RETURNING *)
{swap(queue_stats.ADD_HOURS, "dibs_minutes WHERE minute < ?", "gone")}
"""
# Served by dibs_minutes_counted.
_SET_DEPTH = """
INSERT INTO dibs_minutes (minute, queue, depth) VALUES (:minute, :queue, :depth)
ON CONFLICT (minute, queue) WHERE depth IS NOT NULL DO UPDATE SET depth = excluded.depth
"""

# After a vacuum of empty tables, the planner expects one row everywhere until the next analysis. It then joins the
# tables of dibs_jobs by reading one of them whole for each row of the other. These two forms of the view permit only
# lookups by key.
_FROM_STATES = """(
    SELECT * FROM (
        SELECT seq, queue, state, priority, due, receipt, returns, keep, started, ended, worker, reason, death_error,
               note, result, lane, xid, error_group
        FROM dibs_jobs) AS states
    LEFT JOIN LATERAL (
        SELECT id, expires, attempt, crashes, suspect, enqueued, unknown_since, private, task, content_type, headers,
               properties, error, body
        FROM dibs_calls WHERE seq = states.seq OFFSET 0) AS call ON true) AS jobs"""
_FROM_CALLS = """LATERAL (
    SELECT found.* FROM (SELECT seq FROM dibs_calls WHERE {} OFFSET 0) AS call,
    LATERAL (SELECT * FROM dibs_jobs WHERE seq = call.seq OFFSET 0) AS found) AS jobs"""
_ID_CONDITION = re.compile(r"(?:dibs_jobs\.)?\b(id (?:IN \(SELECT value FROM json_each\(\S+?\)\)|= \?|= job))")

#: For reconciling, which skips the finished jobs.
_UNFINISHED_JOBS = """dibs_states AS own, LATERAL (
    SELECT id, enqueued, expires, unknown_since, attempt, crashes, suspect, private, task, content_type, headers,
           properties, error, body
    FROM dibs_calls WHERE seq = own.seq LIMIT 1) AS call"""
# A call from a caller's transaction has no `keys` until a worker has merged it.
_KEYS = """coalesce(keys, CASE WHEN headers LIKE '%"dibs-keys"%' THEN dibs_keys(headers) END)"""


def _by_state(statement: str) -> str:
    """Make a statement select its jobs' states first, and then look up their calls."""
    return swap(statement, "dibs_jobs", _FROM_STATES)


def _by_id(statement: str) -> str:
    """Make a statement look up its jobs by id. No `?` may come before its one condition on the id."""
    before, condition, after = _ID_CONDITION.split(statement)
    return swap(f"{before}true{after}", "dibs_jobs", _FROM_CALLS.format(condition))


# Served by dibs_tags_of. As a join without statistics, it would start at the tags and go through `:seqs` for each.
_TAGS_OF_JOBS = """
SELECT number FROM dibs_tags
WHERE job = ANY (ARRAY(SELECT id FROM dibs_calls WHERE seq IN (SELECT value FROM json_each(:seqs))))
AND CASE WHEN name = :name AND text BETWEEN :low AND :high AND number < :before THEN 1 END = 1 ORDER BY +number DESC
"""

# Served by the index of the ids and by primary keys.
_ANY_LARGE = f"""
SELECT 1 FROM dibs_finished WHERE length(result) > {LARGE_RESULT_BYTES} AND seq = ANY (ARRAY(
    SELECT seq FROM dibs_calls WHERE id IN (SELECT value FROM json_each(?1))
    UNION ALL
    SELECT (SELECT seq FROM dibs_calls WHERE id = job) FROM dibs_merges
    WHERE call IN (SELECT value FROM json_each(?1))))
"""

_SELECTING_BY_STATE = (
    *(queries.BY_SEQ, queries.FITTING_AMONG, bulk_reads.AMONG, ready.DUE, ready.PARKED),
    *(queue_stats.OVER, queue_stats.DEAD, queue_stats.DEAD_LAST, dead_letters.SMALL_LETTERS),
    *(moving.NEXT[DELAYED], moving.NEXT[PARKED], moving.NEXT[DEAD], moving.NEXT_PARKED, moving.NEXT_DUE),
    *(moving.MARKED, *moving.COUNT_STAYING),
    *(letter_groups.WITHOUT_GROUP, letter_groups.EXAMPLES),
)
_SELECTING_BY_ID = (
    *(queries.BY_ID, queries.BY_IDS, queries.DETAILS, queries.WHOLE_DETAILS),
    *(queries.PLACES_OF_IDS, queries.ENDINGS, queries.CUT_ENDINGS, queries.EXISTING),
    *(queries.FITTING_TAGGED, bulk_reads.BODIES, queue_stats.RUNS, queue_stats.FAILED_LAST),
    *(dead_letters.NAMED, app_scope.JOBS_IN),
    *(moving.PARKED_AMONG, snoozes.SNOOZED, covers.JOBS, bulk_reads.TIMED_JOBS, unfinished.NAMED),
)

REPLACED = {
    tags.OF_JOBS: _TAGS_OF_JOBS,
    **{statement: _by_state(statement) for statement in _SELECTING_BY_STATE},
    **{statement: _by_id(statement) for statement in _SELECTING_BY_ID},
    **{statement: _by_state(own) for statement, own in _BACKLOG.items()},
    **{
        each: _by_state(swap(each, dead_letters.RANGE, _DEAD_RANGE))
        for each in (dead_letters.WINDOW, dead_letters.CAUSES)
    },
    queries.FITTING: _by_state(_FITTING),
    bulk_reads.NEWEST: _by_state(_CALLS),
    unfinished.IN_STATES: _by_state(swap(unfinished.IN_STATES, f"IN ({unfinished.PLACES})", _UNFINISHED)),
    queries.TASKS: _TASKS,
    ready.NEXT_PRIORITY: _NEXT_PRIORITY,
    ready.READY: _by_state(_READY),
    moving.NEXT[READY]: _by_state(_NEXT_TO_MOVE),
    queue_stats.MINUTES: _MINUTES,
    queue_stats.ADD_HOURS: _ADD_HOURS,
    queue_stats.SET_DEPTH: _SET_DEPTH,
    glances.GLANCE: swap(glances.GLANCE, "seq FROM dibs_jobs", "seq FROM dibs_calls"),
    glances.ANY_LARGE: _ANY_LARGE,
    reading.LAST_SEQ: swap(reading.LAST_SEQ, "dibs_jobs", "dibs_states"),
    reading.NEXT: swap(reading.NEXT, "dibs_jobs", "dibs_states"),
    reading.OUTLINES: swap(swap(reading.OUTLINES, "dibs_jobs", _UNFINISHED_JOBS), HEADER, _KEYS),
    reading.WAITING: swap(reading.WAITING, "dibs_jobs", _UNFINISHED_JOBS),
}
