"""The SQLite broker: one file in WAL mode that producers and workers on one machine open directly.

An app uses:     broker, opened (a process's connections), commits (threads share an fsync), foreign (`enqueue_in`),
                 counts, dead (dead letters), ledger, waiting (for results), moving, examination (`dibs doctor`)
A worker uses:   consumer, claims (claim and settle), cancels, liveness (recovery from dead workers), ring (notices a
                 death at once), wake (wakes idle workers), depths (statistics)
Both use:        store (the open file), rows (a message as a row), transactions, fairlock, checkpoints, forking,
                 migration, errors, and the checks in deadlocks, files, filesystem, locks, owner and place
"""

from __future__ import annotations

from dibs.brokers.sqlite.broker import SqliteBroker

__all__ = ["SqliteBroker"]
