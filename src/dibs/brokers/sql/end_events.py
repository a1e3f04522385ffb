"""Reacts to the end of jobs, inside the transaction that ends them.

A feature that depends on ends adds its step to `handle`. `split` must leave its jobs in the rest.
"""

import functools
from collections.abc import Callable, Sequence

from dibs.brokers.sql.changes import JobEnded
from dibs.brokers.sql.schedules.schedule_table import ScheduleTable, lock_name
from dibs.brokers.tables.connection import Connection
from dibs.model.headers import SCHEDULE
from dibs.model.message import now_ms
from dibs.schedules.changes import TickEnded, apply, summarize_error

#: Returns the schedules with a prefix.
_OpenTable = Callable[[str], ScheduleTable]


def lock_names(events: Sequence[JobEnded]) -> set[str]:
    """Return the keys for `JobTable.lock` that `handle` needs for these ends."""
    names: set[str] = set()
    for event in events:
        if SCHEDULE in event.headers:
            names.update(map(lock_name, _possible_prefixes(event)))
    return names


def handle(connection: Connection, events: Sequence[JobEnded], prefix: str) -> None:
    """Store what follows from these ends. A job without headers must cost no statement.

    Args:
        connection: in the write transaction, which has the locks `lock_names`.
        events: at least one.
        prefix: the caller's namespace with its dot, or "". A worker also recovers the jobs of other namespaces.
    """
    tables: _OpenTable | None = None
    for event in events:
        if event.headers and isinstance(name := event.headers.get(SCHEDULE), str):
            tables = tables or functools.cache(functools.partial(ScheduleTable, connection))
            _record_tick(tables, event, name, prefix)


def _record_tick(open_table: _OpenTable, event: JobEnded, name: str, prefix: str) -> None:
    """Add a job's outcome to its schedule's history, which lasts longer than the job's `keep`."""
    if event.status == "purged" or event.status == "moved":  # noqa: PLR1714 -- narrows the type
        return  # the next tick finds that the job is gone
    error = summarize_error(event.reason, event.error) if event.status == "dead" else None
    if (table := _find_table(open_table, event, name, prefix)) is not None:
        apply(table, TickEnded(name, event.id, event.status, now_ms(), error))


def _find_table(open_table: _OpenTable, event: JobEnded, name: str, prefix: str) -> ScheduleTable | None:
    """Return the schedules of the job's namespace."""
    tables = {each: open_table(each) for each in sorted(_possible_prefixes(event), key=lambda each: each != prefix)}
    for table in tables.values():
        if (record := table.get(name)) is not None and event.id in record.unfinished():
            return table
    return tables.get(prefix)


def _possible_prefixes(event: JobEnded) -> list[str]:
    """A queue's stored name does not show where the namespace ends."""
    return ["", *(event.queue[: end + 1] for end, letter in enumerate(event.queue) if letter == ".")]
