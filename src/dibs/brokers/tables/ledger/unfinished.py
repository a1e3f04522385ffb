"""Reads all unfinished jobs of a selection, for an action on them. One statement does it, so it needs no snapshot.

The pages of `queries.jobs` cannot do this: a job that fails between two pages gets a new `seq`, behind the cursor.
"""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import json
import sys
from collections.abc import Collection

from msgspec.structs import replace

from dibs.brokers.tables import queries, tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import FITS, HEADERS, to_status
from dibs.brokers.tables.schema import read_time
from dibs.brokers.tables.states import DELAYED, DUE, READY, RUNNING
from dibs.ledger.job_info import UNFINISHED, JobSelection, SelectedJob
from dibs.model.error_groups import kind_of

#: The jobs of a tag are looked up if there are at most this many. Otherwise the unfinished jobs are checked.
_MOST_TAGGED = 20_000

_JOBS = f"""
SELECT seq, id, task, queue, state, enqueued, attempt, {DUE}, started, CASE WHEN :has_tags = 1 THEN {HEADERS} END,
       CASE WHEN private = 0 AND CAST(:error AS TEXT) IS NOT NULL THEN error END
FROM dibs_jobs WHERE {{}} AND CASE WHEN {FITS} THEN 1 END = 1
"""
# Each part is served by its state's own index alone.
PLACES = f"""
SELECT seq FROM dibs_jobs WHERE :reads_ready = 1 AND state = {READY} AND queue BETWEEN :low AND :high UNION ALL
SELECT seq FROM dibs_jobs WHERE :reads_delayed = 1 AND state = {DELAYED} AND queue BETWEEN :low AND :high UNION ALL
SELECT seq FROM dibs_jobs WHERE :reads_running = 1 AND state = {RUNNING}
"""
# Served by the primary key, and by the index of the ids. CASE rules out the indexes of the queues.
IN_STATES = _JOBS.format(f"seq IN ({PLACES})")
NAMED = _JOBS.format("id IN (SELECT value FROM json_each(:ids))")


def read(
    connection: Connection, selection: JobSelection, *, prefix: str, hidden: Collection[str], now: int
) -> list[SelectedJob]:
    """See `Ledger.unfinished`, and `queries.scope` for the arguments."""
    statuses = UNFINISHED if selection.statuses is None else UNFINISHED & selection.statuses
    hidden = hidden if selection.queue is None else ()
    ids = _narrow_ids(connection, selection)
    wanted = queries.parameters(replace(selection, statuses=statuses), prefix, hidden, now, None) | {
        "has_tags": int(bool(selection.tags)),
        "reads_ready": int("ready" in statuses),
        "reads_delayed": int(bool(statuses - {"running"})),  # a ready job may be stored as delayed
        "reads_running": int("running" in statuses),
        "ids": json.dumps(list(ids or ())),
    }
    found: list[tuple[int, int, SelectedJob]] = []
    rows = connection.execute(IN_STATES if ids is None else NAMED, wanted)
    for seq, job_id, task, queue, state, enqueued, attempt, due, started, headers, error in rows:
        is_in_group = selection.error is None or kind_of(task, None, error).id == selection.error
        if is_in_group and task not in selection.private_tasks and tags.match(selection.tags, headers):
            name, status = sys.intern(queue.removeprefix(prefix)), to_status(state, due, now)
            job = SelectedJob(job_id, task, name, status, read_time(enqueued), attempt, due, started)
            found.append((enqueued or 0, seq, job))
    return [job for _, _, job in sorted(found, reverse=True)]


def _narrow_ids(connection: Connection, selection: JobSelection) -> frozenset[str] | None:
    """Return the selection's ids, or else those of a rare tag. None if all unfinished jobs must be checked."""
    if selection.ids is not None:
        return selection.ids
    rare = (tag for tag in selection.tags if tags.count(connection, tag, _MOST_TAGGED + 1) <= _MOST_TAGGED)
    return None if (tag := next(rare, None)) is None else frozenset(tags.jobs(connection, tag, _MOST_TAGGED))
