"""Gives a new member the outcome of the job that already has its id. The tables have one job for each id.

The producer has started a new history for the id in the ledger. Without an end, `result()` would wait for ever.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Iterator, Sequence

from dibs.brokers.flows import statements
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.records import Record, read_call
from dibs.brokers.flows.rules import SEEN
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.flows.update import Effects
from dibs.model.flows import FIRST_VERSION
from dibs.model.message import Message
from dibs.outcome import Cancelled, Dead, Done

_log = logging.getLogger("dibs.rabbitmq")


class Duplicates:
    """The calls whose ids were taken, until those jobs end."""

    def __init__(self, table: HoldingFlowTable, database: sqlite3.Connection) -> None:
        self._table = table
        self._database = database
        self._calls: dict[str, Message] = {}
        #: The ids of those whose job may have ended.
        self._unchecked: set[str] = set()

    def add(self, applied: Sequence[Record], effects: Effects) -> None:
        """Find the new members among these records that the table has ignored. A resend is not a new member."""
        self._unchecked.update(self._calls.keys() & effects.before.keys())
        new: dict[str, Record] = {}
        for record in applied:
            if record.version == FIRST_VERSION and record.state not in SEEN:
                first = new.setdefault(record.job, record)
                if first.data != record.data and (call := _call(record)).enqueued != _call(first).enqueued:
                    self._keep(call)
        # The end of an input among these records may have changed the job that has the id.
        if not (ignored := {job for job in new if effects.before.get(job, "unchanged") is not None}):
            return
        stored = self._table.calls(ignored)
        for job, step in self._table.steps(ignored).items():
            call = _call(new[job])
            is_other = call.enqueued != stored[job].enqueued if job in stored else new[job].at > step.changed
            if is_other:
                self._keep(call)

    def take_ended(self) -> Iterator[tuple[Message, Done | Dead | Cancelled]]:
        """Yield each call whose job has ended, with the outcome."""
        if not self._unchecked:
            return
        steps, self._unchecked = self._table.steps(self._unchecked), set()
        for job, detail, result in self._database.execute(statements.ENDS, (listed(steps),)).fetchall():
            match SEEN.get(steps[job].state):
                case "done":
                    yield self._calls.pop(job), Done(result, detail or None)
                case "dead":
                    yield (
                        self._calls.pop(job),
                        Dead("failed", f"An earlier job with this id is dead. {detail}".strip()),
                    )
                case "cancelled":
                    yield self._calls.pop(job), Cancelled()
                case None:
                    pass

    def _keep(self, call: Message) -> None:
        """Keep the newest call with an id. The ledger shows only that one."""
        if call.id not in self._calls or (call.enqueued or 0) > (self._calls[call.id].enqueued or 0):
            _log.warning("A job has the id of a job in a recent flow, and gets its outcome. job=%s", call.id)
            self._calls[call.id] = call
            self._unchecked.add(call.id)


def _call(record: Record) -> Message:
    return read_call(record.data or b"")
