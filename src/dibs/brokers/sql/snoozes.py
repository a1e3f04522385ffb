"""Finds the replayed jobs whose snoozes must be reset. Begins no transaction."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import starmap

from dibs.brokers.sql import rows
from dibs.brokers.tables.connection import Connection
from dibs.model.headers import SNOOZES
from dibs.model.merging import mark_replay

# Served by the index of the ids.
SNOOZED = f"""
SELECT {rows.columns(rows.ClaimedRow)} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND headers LIKE '%"{SNOOZES}"%'
"""  # noqa: S608 -- of constants


def without_snoozes(connection: Connection, ids: Sequence[str]) -> dict[int, rows.JobRow]:
    """Return new rows, by `seq`, for those of these replayed jobs that have snoozed."""
    found = starmap(rows.ClaimedRow, connection.execute(SNOOZED, (json.dumps(ids),)).fetchall())
    return {row.seq: rows.to_row(mark_replay(rows.to_message(row, "")), "") for row in found}
