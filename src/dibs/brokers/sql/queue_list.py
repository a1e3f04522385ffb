"""Adds the queues that have jobs to `dibs_queues`, before a reader relies on that list.

An application's transaction on PostgreSQL adds no row there, because other transactions would wait for it. A clean-up
can also empty the table while producers remember its rows. A worker adds its own queues when it starts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.tables.connection import Connection

# Served by the index of the state, with one lookup for each queue that has such jobs.
_USED = """
used_{state} (queue) AS (
    SELECT (SELECT queue FROM {table} WHERE state = {state} ORDER BY queue LIMIT 1)
    UNION ALL
    SELECT (SELECT queue FROM {table} WHERE state = {state} AND queue > previous.queue ORDER BY queue LIMIT 1)
    FROM used_{state} AS previous WHERE previous.queue IS NOT NULL)
"""
_UNLISTED = """
WITH RECURSIVE {used}
SELECT queue FROM (SELECT queue FROM used_0 UNION SELECT queue FROM used_1 UNION SELECT queue FROM used_3) AS used
WHERE queue IS NOT NULL AND (SELECT 1 FROM dibs_queues WHERE name = queue) IS NULL
"""


def unlisted_in(table: str) -> str:
    """Return the statement that finds the unlisted queues of the ready, delayed and dead jobs in this table."""
    return _UNLISTED.format(used=",".join(_USED.format(state=state, table=table) for state in (0, 1, 3)))


UNLISTED = unlisted_in("dibs_jobs")


def complete(session: Session) -> list[str]:
    """Add the missing queues, and return them. It writes only if there are any."""
    with session.read():
        names = [name for (name,) in session.connection.execute(UNLISTED)]
    if names:
        session.refuse_deadlock(is_thorough=True)
        with transaction(session) as changing:
            changing.add_queues(names)
    return names


@contextmanager
def snapshot(engine: Engine) -> Iterator[Connection]:
    """Do as `Engine.snapshot`, with a complete list."""
    with engine.snapshot() as connection:
        if not connection.execute(UNLISTED).fetchall():
            yield connection
            return
    with engine.session(checks_deadlock=True) as session:
        complete(session)
    with engine.snapshot() as connection:
        yield connection
