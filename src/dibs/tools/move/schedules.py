"""Moves schedules to another broker, with their pauses and last ticks."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from dibs.brokers.contract import Broker
from dibs.errors import DibsError, UnknownSchedule
from dibs.schedules.changes import Remove, Restore, Sleep


def move_schedules(origin: Broker, target: Broker, queues: Collection[str], *, copies_declared: bool) -> list[str]:
    """Move the schedules of these queues that were added at run time, and return their names.

    They sleep in the source meanwhile, so no tick runs on both brokers. After a kill they sleep until the move is
    repeated. Declared schedules follow their workers, so only their state is copied.
    """
    chosen = [record for record in origin.schedules.read() if record.queue in queues]
    if copies_declared and (declared := [record for record in chosen if record.definition.is_declared]):
        target.schedules.change([Restore(record.name, record) for record in declared])
    if not (names := {record.name for record in chosen if not record.definition.is_declared}):
        return []
    origin.schedules.change([Sleep(name, is_asleep=True) for name in names])
    try:
        target.schedules.change([Restore(each.name, each) for each in origin.schedules.read() if each.name in names])
    except DibsError:
        origin.schedules.change([Sleep(name, is_asleep=False) for name in names])
        raise
    with suppress(UnknownSchedule):  # a program has removed one meanwhile
        origin.schedules.change([Remove(each.name) for each in origin.schedules.read() if each.name in names])
    return sorted(names)
