"""Stores the starts of workers that changed the application's release. Begins and ends no transaction.

A worker is compared with earlier ones on the same queue, so fleets on different releases do not take turns.
"""

from collections.abc import Collection

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.ledger.releases import Release, changes

#: The changes that are kept for each queue.
MOST = 1000

# All are served by the primary key.
_LATEST = "SELECT name FROM dibs_releases WHERE queue = ? AND started <= ? ORDER BY started DESC LIMIT 1"
_ADD = "INSERT INTO dibs_releases (queue, started, name) VALUES (?, ?, ?) ON CONFLICT DO NOTHING"
_PRUNE = """
DELETE FROM dibs_releases WHERE queue = :queue AND started <= (
    SELECT started FROM dibs_releases WHERE queue = :queue ORDER BY started DESC LIMIT 1 OFFSET :most)
"""
_READ = f"SELECT started, name FROM dibs_releases WHERE {IN_SCOPE}"  # noqa: S608 -- of constants


def add(connection: Connection, queue: str, name: str, started: int) -> None:
    """Record the start of a worker under one of its queues, unless the worker before it had the same release."""
    if [latest for (latest,) in connection.execute(_LATEST, (queue, started))] != [name]:
        connection.execute(_ADD, (queue, started, name))
        connection.execute(_PRUNE, {"queue": queue, "most": MOST})


def read(connection: Connection, *, prefix: str = "", hidden: Collection[str] = ()) -> list[Release]:
    """Return the changes of the release. See `Ledger.releases`."""
    return changes(connection.execute(_READ, scope(prefix, hidden)))
