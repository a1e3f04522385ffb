"""The rows of new flows, for the one statement that stores a send. No I/O.

The caller's driver runs only that statement, so `FlowTable` runs here, against tables that are empty. That is right
for a new flow, because the statement refuses a member that already has a step.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from dibs.brokers.flows import records, statements
from dibs.brokers.flows.table import FlowTable
from dibs.model.message import Message

_NAMES = {statements.ADD_STEP: "steps", statements.ADD_INPUT: "inputs", statements.COUNT_FLOW: "flows"}


def rows_of(members: Sequence[Message], prefix: str, now: int) -> dict[str, list[Any]]:
    """Return the "steps", "inputs" and "flows" that `dibs_enqueue_1` takes."""
    tables = _EmptyTables()
    FlowTable(tables, prefix).apply(records.enqueued(members, now))
    tables.rows["steps"].sort()  # transactions that meet ids in the same order cannot deadlock
    return tables.rows


class _EmptyTables:
    """A connection and its cursor. It finds nothing, and collects the inserts."""

    rowcount = 0

    def __init__(self) -> None:
        self.rows: dict[str, list[Any]] = {name: [] for name in _NAMES.values()}

    def execute(self, _statement: str, _parameters: Any = (), /) -> _EmptyTables:
        return self

    def executemany(self, statement: str, parameters: Iterable[Any], /) -> _EmptyTables:
        self.rows[_NAMES[statement]] += parameters
        return self

    def fetchone(self) -> None:
        return None

    def fetchmany(self, _size: int, /) -> list[Any]:
        return []

    def fetchall(self) -> list[Any]:
        return []

    def __iter__(self) -> Iterator[Any]:
        return iter(())
