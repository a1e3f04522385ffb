"""The table `dibs_workers`, and the receipts that tie a running job to its worker. Begins no transaction.

A worker has a row until it leaves or is found dead. Only the engine can tell whether it is alive.
"""

import json
import os
from collections.abc import Sequence
from typing import NamedTuple
lazy import socket

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import insert_into

#: `Delivery.receipt`: the job's `seq`, and the number that identifies its claim.
Receipt = tuple[int, int]

#: The low bits of a receipt, which number a worker's claims. The number wraps around.
CLAIM_BITS = 40
#: The last id that fits into the other bits. Later workers get the free ids from 1 on.
_LAST_ID = 2 ** (63 - CLAIM_BITS) - 1


class Worker(NamedTuple):
    """A worker's row. `boot`, `liveness` and `slot` are for the engine."""

    id: int
    host: str
    pid: int
    boot: str
    liveness: str
    #: JSON, with the namespace.
    queues: str
    slot: int

    @property
    def name(self) -> str:
        """The name under which its runs are recorded."""
        return f"{self.host}:{self.pid}"


COLUMNS = ", ".join(Worker._fields)

_ALL = f"SELECT {COLUMNS} FROM dibs_workers ORDER BY id"  # noqa: S608 -- of constants
# Reads one row for each worker. An engine that stores tasks adds rows with a task and a tag in the other columns.
DECLARED_TAGS = """
SELECT registration, CAST(NULL AS TEXT), CAST(NULL AS TEXT) FROM dibs_catalogs
WHERE revision IS NOT NULL AND (namespace = ?1 OR ?2 = 1)
"""
_FREE_SLOT = """
SELECT min(slot) + 1 FROM (SELECT -1 AS slot UNION ALL SELECT slot FROM dibs_workers) AS taken
WHERE slot + 1 NOT IN (SELECT slot FROM dibs_workers)
"""
_GIVEN = "slot", "host", "pid", "boot", "started", "liveness", "queues"
_ADD = insert_into("dibs_workers", _GIVEN) + " RETURNING id"
ADD_WITH_ID = insert_into("dibs_workers", ("id", *_GIVEN)) + " ON CONFLICT (id) DO NOTHING"
_REMOVE = "DELETE FROM dibs_workers WHERE id = ?"


def register(connection: Connection, queues: Sequence[str], *, started: int, boot: str = "") -> tuple[int, int]:
    """Add a row for a worker in this process. Return its id and the lowest free slot.

    The table's counter only grows, so an id returns only after 8 million other starts.
    """
    (slot,) = connection.execute(_FREE_SLOT).fetchone()
    values = slot, socket.gethostname(), os.getpid(), boot, started, "", json.dumps(list(queues))
    while True:
        ((starts,),) = connection.execute(_ADD, values).fetchall()
        if starts <= _LAST_ID:
            return starts, slot
        remove(connection, starts)
        worker = (starts - 1) % _LAST_ID + 1
        if connection.execute(ADD_WITH_ID, (worker, *values)).rowcount:
            return worker, slot


def remove(connection: Connection, worker: int) -> bool:
    """Delete a worker's row, and tell whether it existed."""
    return connection.execute(_REMOVE, (worker,)).rowcount > 0


def read_all(connection: Connection) -> list[Worker]:
    """Return the registered workers, by id."""
    return [Worker(*row) for row in connection.execute(_ALL).fetchall()]


def own_name() -> str:
    """Return `Worker.name` for this process."""
    return f"{socket.gethostname()}:{os.getpid()}"


def first_claim() -> int:
    """Return a random start for the numbers of claims, so that two workers with one id have different receipts."""
    return int.from_bytes(os.urandom(4))


def receipts_of(worker: int) -> tuple[int, int]:
    """Return the first and the last receipt that a worker can make."""
    if worker > _LAST_ID:  # a released version may have stored such an id, with which no claim succeeded
        return 1, 0
    return worker << CLAIM_BITS, (worker + 1 << CLAIM_BITS) - 1
