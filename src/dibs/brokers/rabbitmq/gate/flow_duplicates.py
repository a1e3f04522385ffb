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
        new = {each.job: each for each in applied if each.version == FIRST_VERSION and each.state not in SEEN}
        if not (ignored := new.keys() - effects.before.keys()):
            return
        stored = self._table.calls(ignored)
        for job, step in self._table.steps(ignored).items():
            call = read_call(new[job].data or b"")
            is_other = call.enqueued != stored[job].enqueued if job in stored else new[job].at > step.changed
            if is_other:
                _log.warning("A job has the id of a job in a recent flow, and gets its outcome. job=%s", job)
                self._calls[job] = call
                self._unchecked.add(job)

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
