"""Finds the replayed jobs whose snoozes must be reset, or whose steps are forgotten. Begins no transaction."""

import json
from collections.abc import Collection, Sequence
from itertools import starmap

from dibs.brokers.sql import rows
from dibs.brokers.tables.connection import Connection
from dibs.model.checkpoints import forget_steps
from dibs.model.headers import JOURNAL, SNOOZES
from dibs.model.merging import mark_replay

# Served by the index of the ids.
SNOOZED = f"""
SELECT {rows.columns(rows.ClaimedRow)} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND (headers LIKE '%"{SNOOZES}"%' OR headers LIKE '%"{JOURNAL}"%')
"""  # noqa: S608 -- of constants


def without_snoozes(connection: Connection, ids: Sequence[str], forgets: Collection[str]) -> dict[int, rows.JobRow]:
    """Return new rows, by `seq`, for those of these replayed jobs that have snoozed or have a journal."""
    found = starmap(rows.ClaimedRow, connection.execute(SNOOZED, (json.dumps(ids),)).fetchall())
    return {row.seq: rows.to_row(forget_steps(mark_replay(rows.to_message(row, "")), forgets), "") for row in found}
