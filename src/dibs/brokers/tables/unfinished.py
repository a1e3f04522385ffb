"""Reads all unfinished jobs of a selection, for an action on them. The caller holds one snapshot throughout.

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
from dibs.brokers.tables.queries import FITS, HEADERS, read_time, to_status
from dibs.brokers.tables.states import DUE
from dibs.ledger.job_info import UNFINISHED, JobSelection, SelectedJob
from dibs.model.error_groups import kind_of

#: The jobs that one statement checks.
_AT_ONCE = 5000
#: The jobs of a tag are looked up if there are at most this many. Otherwise the unfinished jobs are checked.
_MOST_TAGGED = 20_000

# Served by the primary key. CASE rules out the indexes of the queues.
AMONG = f"""
SELECT id, task, queue, state, enqueued, attempt, {DUE}, started, CASE WHEN :has_tags = 1 THEN {HEADERS} END,
       CASE WHEN private = 0 AND CAST(:error AS TEXT) IS NOT NULL THEN error END
FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(:seqs)) AND CASE WHEN {FITS} THEN 1 END = 1 ORDER BY seq DESC
"""


def read(
    connection: Connection, selection: JobSelection, *, prefix: str, hidden: Collection[str], now: int
) -> list[SelectedJob]:
    """See `Ledger.unfinished`, and `queries.scope` for the arguments."""
    statuses = UNFINISHED if selection.statuses is None else UNFINISHED & selection.statuses
    selection = replace(selection, statuses=statuses, ids=_narrow_ids(connection, selection))
    wanted = queries.parameters(selection, prefix, hidden if selection.queue is None else (), now, None)
    wanted["has_tags"] = int(bool(selection.tags))
    seqs = queries.places(connection, wanted, selection, sys.maxsize - 1) or []
    found: list[SelectedJob] = []
    for first in range(0, len(seqs), _AT_ONCE):
        rows = connection.execute(AMONG, wanted | {"seqs": json.dumps(seqs[first : first + _AT_ONCE])})
        for job_id, task, queue, state, enqueued, attempt, due, started, headers, error in rows.fetchall():
            is_in_group = selection.error is None or kind_of(task, None, error).id == selection.error
            if is_in_group and task not in selection.private_tasks and tags.match(selection.tags, headers):
                name, status = sys.intern(queue.removeprefix(prefix)), to_status(state, due, now)
                found.append(SelectedJob(job_id, task, name, status, read_time(enqueued), attempt, due, started))
    found.sort(key=lambda job: job.enqueued or 0, reverse=True)
    return found


def _narrow_ids(connection: Connection, selection: JobSelection) -> frozenset[str] | None:
    """Return the selection's ids, or else those of a rare tag. None if all unfinished jobs must be checked."""
    if selection.ids is not None:
        return selection.ids
    rare = (tag for tag in selection.tags if tags.count(connection, tag, _MOST_TAGGED + 1) <= _MOST_TAGGED)
    return None if (tag := next(rare, None)) is None else frozenset(tags.jobs(connection, tag, _MOST_TAGGED))
