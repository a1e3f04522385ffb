"""The messages that the leader must publish and acknowledge after its decisions."""

from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.protocol import Answer, Barrier, Gone, WorkOrder
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.queues.gate_stamp import Stamp
from dibs.model.message import Message


class LeaderStep(msgspec.Struct):
    """The effects of decisions, in the order in which they must take place. A crash between any two loses nothing."""

    #: Ledger entries, each with the `reply_to` of its job. Wait for their confirm.
    records: list[tuple[Entry, object]] = []
    #: Jobs to publish again. Wait for their confirm.
    copies: list[tuple[Message, Stamp]] = []
    #: The receipts to acknowledge.
    acknowledged: list[Any] = []
    to_inboxes: list[tuple[str, WorkOrder | Answer]] = []
    to_reports: list[Barrier | Gone] = []
    to_jobs: list[Barrier] = []
    #: The passes that are complete.
    to_control: list[Entry] = []
    #: For the log: the tasks that may have had no keys until now.
    newly_gated: list[str] = []
    #: When to take the next step even if nothing arrives, in ms since 1970.
    next_at: int | None = None
    #: Whether `acknowledged` has copies of jobs that have ended.
    drops_copies: bool = False

    def take(self) -> LeaderStep:
        """Return the effects so far, and begin the next step in this object."""
        taken, empty = replace(self), LeaderStep()
        for field in self.__struct_fields__:
            setattr(self, field, getattr(empty, field))
        return taken
