"""The table `dibs_cancels`, which holds a cancel request while its job runs. Begins no transaction.

A transition that requeues such a job cancels it in the same transaction, so the job never starts again.
"""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Collection, Mapping
from operator import itemgetter

from dibs.brokers.contract import CancelAnswer
from dibs.brokers.sql.workers import Receipt, receipts_of
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DEAD, PENDING, RUNNING, STALLED

# Served by the index of the ids.
FIND = """
SELECT id, state, coalesce(receipt, 0) FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?)) AND substr(queue, 1, length(?2)) = ?2
"""
REQUEST = "INSERT INTO dibs_cancels (job, asked) VALUES (?, ?) ON CONFLICT DO NOTHING"
_WITHDRAW = "DELETE FROM dibs_cancels WHERE job IN (SELECT value FROM json_each(?))"
_REQUESTED = "SELECT job FROM dibs_cancels"
# Served by the index of the ids, as there are few requests. The plus signs rule out the indexes of the states.
END = f"DELETE FROM dibs_cancels WHERE NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = job AND +state = {RUNNING})"
HELD = f"""
SELECT seq, receipt FROM dibs_jobs
WHERE id IN (SELECT job FROM dibs_cancels) AND +state = {RUNNING} AND +receipt BETWEEN ? AND ?
"""
_first = itemgetter(0)


def request(
    connection: Connection, jobs: Mapping[str, str], locked: Collection[str], *, prefix: str, now: int
) -> tuple[dict[str, CancelAnswer], list[int]]:
    """Store requests for the jobs that have not ended. Return the answers, and the receipts of the running jobs.

    `jobs` maps each id that the caller gave to the id of its job, which differs for a merged call. The jobs that
    are not `locked` count as unknown.
    """
    answers: dict[str, CancelAnswer] = dict.fromkeys(jobs.values(), "unknown")
    receipts: list[int] = []
    requests: list[tuple[str, int]] = []
    for job_id, state, receipt in connection.execute(FIND, (json.dumps(list(locked)), prefix)).fetchall():
        if state >= DEAD:
            answers[job_id] = "over"
            continue
        answers[job_id] = "requested" if state == RUNNING else "cancelled"
        requests.append((job_id, now))
        if state == RUNNING:
            receipts.append(receipt)
    if requests:
        connection.executemany(REQUEST, requests)
    return {given: answers[job_id] for given, job_id in jobs.items()}, receipts


def withdraw(connection: Connection, ids: Collection[str]) -> None:
    """Delete the requests for these jobs."""
    connection.execute(_WITHDRAW, (json.dumps(list(ids)),))


def find_pending(connection: Connection, ids: Collection[str]) -> set[str]:
    """Return the pending and stalled jobs among these."""
    found = connection.execute(FIND, (json.dumps(list(ids)), ""))
    return {job_id for job_id, state, _ in found if state in (PENDING, STALLED)}


def requested(connection: Connection) -> set[str]:
    """Return the ids of the jobs that have a request."""
    return set(map(_first, connection.execute(_REQUESTED)))


def held_by(connection: Connection, worker: int) -> list[Receipt]:
    """Return the receipts of a worker's jobs that have a request."""
    return connection.execute(HELD, receipts_of(worker)).fetchall()


def delete_resolved(connection: Connection) -> None:
    """Delete each request whose job is not running."""
    connection.execute(END)
