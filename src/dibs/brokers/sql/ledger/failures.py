"""Records the failures of a batch of outcomes: their counts by group, and the group of each new dead letter."""

from collections.abc import Iterable

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.ledger import error_counts, letter_groups
from dibs.brokers.tables.ledger.error_counts import Failed
from dibs.model.error_groups import kind_of
from dibs.model.message import Delivery


def record(
    connection: Connection, failed: Iterable[tuple[Delivery, str | None, str | None, int]], *, prefix: str, now: int
) -> None:
    """Store `Settlement.failed`, inside the transaction that settles. `prefix`: the namespace with its dot, or ""."""
    failures, dead = [], []
    for delivery, reason, error, at in failed:
        message = delivery.message
        kind = kind_of(message.task, reason, error)
        failures.append(Failed(kind, message.id, prefix + message.queue, at, error, is_dead=reason is not None))
        if reason is not None:
            dead.append((delivery.receipt[0], kind.id))
    letter_groups.add(connection, dead)
    error_counts.add(connection, failures, prefix=prefix, now=now)
