"""Catches up with older versions of dibs, which share the file but do not maintain the tables that were added."""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import functools
import json
import time
from collections.abc import Sequence

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.gate import merges, parking
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.sqlite.tables import order_table
from dibs.brokers.tables import tags
from dibs.brokers.tables.states import DEAD

#: The jobs that one transaction repairs.
_REPAIRED_AT_ONCE = 1000
#: The rows of `dibs_tags` that one step checks, which takes about a millisecond, and the seconds between two steps.
_SWEPT_AT_ONCE, _SWEEP_EVERY = 2000, 5.0
#: Seconds between two comparisons of as many members of flows with their jobs.
_COMPARE_EVERY = 1.0

# Served by dibs_flows_open, dibs_steps_of and the index of the ids. A step is outdated if its job has ended without
# it, or if its dead letter was replayed or dropped. The index yields a flow's steps by rowid. Naming that order
# would make SQLite sort the whole flow.
_STEPS = f"""
SELECT step.flow, step.rowid, CASE
    WHEN step.state IN ('done', 'cancelled', 'skipped') THEN NULL
    WHEN step.state = 'pending' AND needed_cancelled > 0 THEN NULL  -- the end of its last input cancels it
    WHEN step.state = 'dead' THEN iif((SELECT state FROM dibs_jobs WHERE id = job) IS {DEAD}, NULL, job)
    ELSE iif((SELECT state FROM dibs_jobs WHERE id = job) < {DEAD}, NULL, job) END
FROM dibs_flows AS known INDEXED BY dibs_flows_open CROSS JOIN dibs_steps AS step
WHERE known.flow >= :flow AND (unfinished > 0 OR stalled > 0)
AND (SELECT 1 FROM dibs_cancel_backlog AS backlog WHERE backlog.flow = known.flow) IS NULL
AND step.flow = known.flow AND step.rowid > iif(known.flow = :flow, :step, 0)
ORDER BY known.flow LIMIT :most
"""


def repair_gate(session: Session, queues: Sequence[str]) -> None:
    """Index the parked jobs that an older version moved here, and delete the merged calls of jobs that it removed."""
    with session.read():
        unindexed = parking.find_unindexed(session.connection, json.dumps(list(queues)))
        orphans = merges.find_orphans(session.connection)
    park = functools.partial(parking.park, session.connection, session.jobs)
    remove_orphans = functools.partial(merges.remove_orphans, session.connection)
    for repair, ids in ((park, unindexed), (remove_orphans, orphans)):
        for first in range(0, len(ids), _REPAIRED_AT_ONCE):
            with session.write(size=_REPAIRED_AT_ONCE * 256):
                repair(ids[first : first + _REPAIRED_AT_ONCE])


class TagSweeper:
    """Deletes the tags of jobs that an older version removed, in small steps."""

    def __init__(self, session: Session) -> None:
        self._session = session
        #: The monotonic time of the next step.
        self.due = 0.0
        #: The last row of `dibs_tags` that was checked.
        self._swept = 0

    def sweep(self) -> None:
        """Take a step. While steps find such tags, the next one is due at once."""
        with self._session.read():
            orphans, following = tags.find_orphans(self._session.connection, self._swept, _SWEPT_AT_ONCE)
        if orphans:
            with self._session.write(size=len(orphans) * 256):
                tags.remove_orphans(self._session.connection, orphans)
        else:
            self.due = time.monotonic() + _SWEEP_EVERY
        self._swept = following


class OrderSweeper:
    """Takes the jobs that an older version ended out of their orders, in small steps."""

    def __init__(self, session: Session) -> None:
        self._session = session
        #: The monotonic time of the next step.
        self.due = 0.0
        #: The last id in `dibs_order` that was checked.
        self._swept = ""

    def sweep(self) -> None:
        """Take a step. While steps find such jobs, the next one is due at once."""
        connection = self._session.connection
        with self._session.read():
            ended, following = order_table.find_ended(connection, self._swept, _SWEPT_AT_ONCE)
        if ended:
            with transaction(self._session, size=len(ended) * 256) as changing:
                ended, following = order_table.find_ended(connection, self._swept, _SWEPT_AT_ONCE)  # after a replay
                changing.leave_orders(ended)
        else:
            self.due = time.monotonic() + _SWEEP_EVERY
        self._swept = following


class FlowSweeper:
    """Tells the unfinished flows about the ends, replays and drops that an older version recorded, in small steps."""

    def __init__(self, session: Session) -> None:
        self._session = session
        #: The monotonic time of the next step.
        self.due = 0.0
        #: The flow and the row of the last member that was compared.
        self._swept = "", 0

    def sweep(self) -> None:
        """Take a step. While steps find differences, the next one is due at once."""
        flow, step = self._swept
        with self._session.read():
            found = self._session.connection.execute(
                _STEPS, {"flow": flow, "step": step, "most": _SWEPT_AT_ONCE}
            ).fetchall()
        if outdated := [job_id for _, _, job_id in found if job_id is not None]:
            with transaction(self._session, size=len(outdated) * 512) as changing:
                changing.catch_up(outdated)
        else:
            self.due = time.monotonic() + _COMPARE_EVERY
        self._swept = found[-1][:2] if len(found) == _SWEPT_AT_ONCE else ("", 0)
