"""The list of queues, `dibs_queues`. A reader completes it with the queues that have jobs before it relies on it.

An application's transaction on PostgreSQL adds no row there, because other transactions would wait for it. A clean-up
can also empty the table while producers remember its rows. A worker adds its own queues when it starts.
A session that may not write adds them to each of its queries instead.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.tables import occupied
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DEAD, QUEUED

_ADD = "INSERT INTO dibs_queues (name, is_paused) VALUES (?, 0) ON CONFLICT DO NOTHING"
# Served by the index of each state, with one lookup for each queue that has such jobs.
UNLISTED = f"""
SELECT name FROM ({occupied.queues_with(*QUEUED, DEAD)}) AS used
WHERE (SELECT 1 FROM dibs_queues AS listed WHERE listed.name = used.name) IS NULL
"""  # noqa: S608 -- of constants


def add(connection: Connection, queues: Iterable[str]) -> None:
    """Create the missing queues, in the caller's write transaction."""
    if names := [(name,) for name in sorted(queues)]:  # concurrent writers must agree on an order
        connection.executemany(_ADD, names)


def complete(session: Session) -> list[str]:
    """Add the missing queues, and return them. It writes only if there are any."""
    with session.read():
        names = [name for (name,) in session.connection.execute(UNLISTED)]
    if names and not session.may_add_queues():
        session.include_unlisted_queues()
    elif names:
        session.refuse_deadlock()
        with session.write():
            add(session.connection, names)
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
