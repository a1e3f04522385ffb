"""The rows of new flows, for the one statement that stores a send. No I/O.

The caller's driver runs only that statement, so `FlowTable` runs here, against tables that are empty. That is right
for a new flow, because the statement refuses a member that already has a step.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from dibs.brokers.flows import records, statements
from dibs.brokers.flows.table import FlowTable
from dibs.model.message import Message

_shared_by_steps = itemgetter(
    *map(statements.STEP_COLUMNS.index, ("flow", "version", "state", "task", "queue", "changed", "waits", "inputs"))
)
_shared_by_inputs = itemgetter(*map(statements.INPUT_COLUMNS.index, ("job", "must_succeed", "needs_result")))


def rows_of(members: Sequence[Message], prefix: str, now: int) -> dict[str, list[Any]]:
    """Return the "members", "inputs" and "flows" for `dibs_insert_flows`.

    The server takes longer to parse JSON than to insert it. So neighbouring rows that differ only in an id are one
    array, whose last item lists those ids.
    """
    tables = _EmptyTables()
    FlowTable(tables, prefix).apply(records.enqueued(members, now))
    steps, inputs = [], []
    for shared, alike in groupby(tables.rows[statements.ADD_STEP], _shared_by_steps):
        steps.append((*shared, [row[0] for row in alike]))
    for shared, alike in groupby(tables.rows[statements.ADD_INPUT], _shared_by_inputs):
        _, places, names, _, _ = zip(*alike, strict=True)
        inputs.append((*shared, places[0], names))
    return {"members": steps, "inputs": inputs, "flows": tables.rows[statements.COUNT_FLOW]}


class _EmptyTables:
    """A connection and its cursor. It finds nothing, and collects the inserts."""

    rowcount = 0

    def __init__(self) -> None:
        self.rows: dict[str, list[Any]] = defaultdict(list)

    def execute(self, _statement: str, _parameters: Any = (), /) -> _EmptyTables:
        return self

    def executemany(self, statement: str, parameters: Iterable[Any], /) -> _EmptyTables:
        self.rows[statement] += parameters
        return self

    def fetchone(self) -> None:
        return None

    def fetchmany(self, _size: int, /) -> list[Any]:
        return []

    def fetchall(self) -> list[Any]:
        return []

    def __iter__(self) -> Iterator[Any]:
        return iter(())
