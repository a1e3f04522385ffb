"""Deletes the waiting jobs of a queue, and records it."""

import functools
from typing import Literal

from dibs.brokers.contract import Broker, PurgeState
from dibs.operations.actions import audit, impact


def purge(broker: Broker, queue: str, state: PurgeState | Literal["all"], before: int | None = None) -> int:
    """See `Broker.purge`."""
    states: list[PurgeState] = impact.purgeable_states(broker) if state == "all" else [state]
    with audit.as_one_action():
        audit.count_others("purge", lambda: impact.of_purge(broker, queue, states))
        act = functools.partial(broker.purge, queue, state=state, before=before)
        return audit.counted(broker, "purge", [queue], act, details="; ".join(states))
