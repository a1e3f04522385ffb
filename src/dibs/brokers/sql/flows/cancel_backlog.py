"""The table `dibs_cancel_backlog`, which holds what is left of cancels in flows. Begins no transaction.

A large cancel takes many transactions. Its caller runs them, and the workers do if the caller has died.
The transaction that changes a flow's rows must have locked that flow.
"""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Collection
from enum import IntEnum

from dibs.brokers.tables.connection import Connection

#: The jobs that one transaction cancels.
BATCH = 1000
#: The ms without progress after which a worker takes over. Two processes at once only repeat work.
LEASE_MS = 5000

# Served by the primary keys.
_ADD = """
INSERT INTO dibs_cancel_backlog (flow, stage, job, taken)
SELECT flow, ?, job, 0 FROM dibs_members WHERE job IN (SELECT value FROM json_each(?)) ON CONFLICT DO NOTHING
"""
_FIRST = "SELECT stage, job FROM dibs_cancel_backlog WHERE flow = ? ORDER BY stage, job LIMIT ?"
_REMOVE = "DELETE FROM dibs_cancel_backlog WHERE flow = ? AND stage = ? AND job BETWEEN ? AND ?"
_ROOTS = "flow = ? AND stage = 0"
_TAKE_ROOTS = f"UPDATE dibs_cancel_backlog SET taken = ?1 WHERE {_ROOTS} AND abs(?1 - taken) >= ? RETURNING job"
_REMOVE_ROOTS = f"DELETE FROM dibs_cancel_backlog WHERE {_ROOTS} AND job IN (SELECT value FROM json_each(?))"
_SIZES = "SELECT flow, members FROM dibs_flows WHERE flow IN (SELECT value FROM json_each(?))"
#: A flow that has a backlog, or NULL.
ANY_FLOW = "(SELECT flow FROM dibs_cancel_backlog ORDER BY flow LIMIT 1)"


class Stage(IntEnum):
    """What is left to do for a job. A flow's stages run in this order, so no end releases an unmarked job."""

    #: It is marked as cancelled, but the jobs that it waits for are not.
    ROOT = 0
    #: It is cancelled or deleted, but the jobs that wait for it have not counted that.
    RECORD_END = 1
    #: Its inputs have ended, and it must not run.
    CANCEL = 2


def add(connection: Connection, stage: Stage, ids: Collection[str]) -> None:
    """Add these members."""
    connection.execute(_ADD, (stage.value, json.dumps(list(ids))))


def take_roots(connection: Connection, flow: str, now: int, idle_ms: int) -> list[str]:
    """Return the jobs of the stage `ROOT` that no process has taken for `idle_ms`. They stay in the backlog."""
    return [job_id for (job_id,) in connection.execute(_TAKE_ROOTS, (now, flow, idle_ms)).fetchall()]


def remove_roots(connection: Connection, flow: str, ids: Collection[str]) -> None:
    """Remove jobs whose inputs are cancelled."""
    connection.execute(_REMOVE_ROOTS, (flow, json.dumps(list(ids))))


def take(connection: Connection, flow: str, most: int) -> tuple[Stage, list[str]] | None:
    """Remove and return at most `most` jobs of a flow's first stage. None if it has no backlog, or has roots."""
    found = connection.execute(_FIRST, (flow, most)).fetchall()
    if not found or found[0][0] == Stage.ROOT:
        return None
    first = found[0][0]
    ids = [job_id for stage, job_id in found if stage == first]
    connection.execute(_REMOVE, (flow, first, ids[0], ids[-1]))
    return Stage(first), ids


def select_small(connection: Connection, flows: Collection[str]) -> set[str]:
    """Return those of these flows that need no backlog, because they have few members together."""
    small, room = set(), 4 * BATCH
    for flow, steps in connection.execute(_SIZES, (json.dumps(list(flows)),)).fetchall():
        if steps <= room:
            small.add(flow)
            room -= steps
    return small
