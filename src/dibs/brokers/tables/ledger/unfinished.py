"""Reads all unfinished jobs of a selection, for an action on them. Each is found by a single statement.

The pages of `queries.jobs` cannot do this: a job that fails between two pages gets a new `seq`, behind the cursor.
"""
# ruff: noqa: S608 -- built from constants

import json
import sys
from collections.abc import Collection

from msgspec.structs import replace

from dibs.brokers.tables import queries, tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import FITS, to_status
from dibs.brokers.tables.schema import read_time
from dibs.brokers.tables.states import DUE, QUEUED, RUNNING
from dibs.ledger.job_info import UNFINISHED, JobSelection, SelectedJob, Status
from dibs.model.error_groups import kind_of
from dibs.model.headers import FLOW
from dibs.model.selection import refuse_private, without_values

#: The jobs of a tag are looked up if there are at most this many. Otherwise the unfinished jobs are checked.
_MOST_TAGGED = 20_000

_JOBS = f"""
SELECT seq, id, task, queue, state, enqueued, attempt, {DUE}, started, private,
       CASE WHEN :has_tags = 1 THEN headers END,
       CASE WHEN private = 0 AND CAST(:error AS TEXT) IS NOT NULL THEN error END
FROM dibs_jobs WHERE {{}} AND CASE WHEN private >= :is_only_private AND {FITS} THEN 1 END = 1
"""
_BITS = {state: 1 << place for place, state in enumerate((*QUEUED, RUNNING))}
# Each part is served by its state's own index alone.
_OF_STATE = "SELECT seq FROM dibs_jobs WHERE (:states & {}) <> 0 AND state = {}"
PLACES = " UNION ALL ".join(
    [f"{_OF_STATE.format(_BITS[state], state)} AND queue BETWEEN :low AND :high" for state in QUEUED]
    + [_OF_STATE.format(_BITS[RUNNING], RUNNING)]
)
# Served by the primary key, and by the index of the ids. CASE rules out the indexes of the queues.
IN_STATES = _JOBS.format(f"seq IN ({PLACES})")
NAMED = _JOBS.format("id IN (SELECT value FROM json_each(:ids))")


def read(
    connection: Connection, selection: JobSelection, *, prefix: str, hidden: Collection[str], now: int
) -> list[SelectedJob]:
    """See `Ledger.unfinished`, and `queries.scope` for the arguments."""
    statuses = UNFINISHED if selection.statuses is None else UNFINISHED & selection.statuses
    if selection.reason == "dependency":  # stalled jobs
        statuses = frozenset[Status]({"dead"})
    hidden = hidden if selection.queue is None else ()
    wanted = queries.parameters(replace(selection, statuses=statuses), prefix, hidden, now, None) | {
        "has_tags": int(bool(selection.tags)),
        "states": sum(_BITS.get(state, 0) for state in queries.states_of(statuses)),
        "is_only_private": 0,
    }
    refuses = selection.refuses_private and any(tag.name != FLOW for tag in selection.tags)
    found: dict[str, tuple[int, int, SelectedJob]] = {}
    refused: list[str | None] = []
    rows = (
        row for query, more in _searches(connection, selection) for row in connection.execute(query, wanted | more)
    )
    for seq, job_id, task, queue, state, enqueued, attempt, due, started, private, headers, error in rows:
        if selection.error is not None and kind_of(task, None, error).id != selection.error:
            continue
        is_private = bool(private) or task in selection.private_tasks
        if refuses and is_private and tags.match(without_values(selection.tags), headers):
            refused.append(task)
        elif tags.match(selection.tags, headers):
            name, status = sys.intern(queue.removeprefix(prefix)), to_status(state, due, now)
            job = SelectedJob(job_id, task, name, status, read_time(enqueued), attempt, due, started, is_private)
            found[job_id] = enqueued or 0, seq, job
    if refused:  # not in the loop, whose unfinished statement would keep its snapshot
        refuse_private(refused[0], selection.tags)
    return [job for _, _, job in sorted(found.values(), reverse=True)]


def _searches(connection: Connection, selection: JobSelection) -> list[tuple[str, dict[str, object]]]:
    """Return the statements that read the selection's ids, or else a rare tag, or else all unfinished jobs."""
    if selection.ids is not None:
        return [(NAMED, {"ids": json.dumps(list(selection.ids))})]
    # The index would tell a right guess from a wrong one for a job from before its task became private.
    hides_values = selection.refuses_private and selection.private_tasks
    usable = (tag for tag in selection.tags if tag.name == FLOW or not hides_values)
    rare = (tag for tag in usable if tags.count(connection, tag, _MOST_TAGGED + 1) <= _MOST_TAGGED)
    if (tag := next(rare, None)) is None:
        return [(IN_STATES, {})]
    # The index has no tag of a private job, because it could not erase it.
    return [
        (NAMED, {"ids": json.dumps(tags.jobs(connection, tag, _MOST_TAGGED))}),
        (IN_STATES, {"is_only_private": 1}),
    ]
