"""The numbers of the limits in `dibs_limits`: those that workers declare, and those set by hand."""

from __future__ import annotations

from collections.abc import Mapping

from dibs.brokers.tables.connection import Connection

#: In place of a worker's id. The highest id counts, and workers' ids grow with each start.
_BY_HAND = 2**63 - 1
_IS_VALID = f"(worker = {_BY_HAND} OR worker IN (SELECT id FROM dibs_workers))"  # noqa: S608 -- of constants

# Served by the primary key.
_READ = f"SELECT worker, name, running FROM dibs_limits WHERE namespace = ? AND {_IS_VALID} ORDER BY worker"  # noqa: S608
_SET = """
INSERT INTO dibs_limits (namespace, worker, name, running) VALUES (?, ?, ?, ?)
ON CONFLICT (namespace, worker, name) DO UPDATE SET running = excluded.running
"""
_RESET = "DELETE FROM dibs_limits WHERE namespace = ? AND worker = ? AND name = ?"
_PRUNE = f"DELETE FROM dibs_limits WHERE NOT {_IS_VALID}"  # noqa: S608


def read(connection: Connection, prefix: str) -> tuple[dict[str, int], dict[str, int]]:
    """Return the declared numbers and those set by hand."""
    declared: dict[str, int] = {}
    by_hand: dict[str, int] = {}
    for worker, name, running in connection.execute(_READ, (prefix,)):
        (by_hand if worker == _BY_HAND else declared)[name] = running
    return declared, by_hand


def current(connection: Connection, prefix: str) -> dict[str, int]:
    """Return the numbers that count."""
    declared, by_hand = read(connection, prefix)
    return declared | by_hand


def declare(connection: Connection, prefix: str, worker: int, limits: Mapping[str, int]) -> None:
    """Store a worker's numbers, and delete those of workers that are gone."""
    connection.execute(_PRUNE)
    connection.executemany(_SET, [(prefix, worker, *limit) for limit in limits.items()])


def override(connection: Connection, prefix: str, name: str, running: int | None) -> None:
    """Set a number by hand; None resets it."""
    if running is None:
        connection.execute(_RESET, (prefix, _BY_HAND, name))
    else:
        connection.execute(_SET, (prefix, _BY_HAND, name, running))
