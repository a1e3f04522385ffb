"""Reads and writes the tables of a SQL broker directly."""

import sqlite3
from contextlib import nullcontext

ROWS_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid) + pg_stat_get_xact_numscans(oid)) FROM pg_class
WHERE relname >= 'dibs_' AND relname < 'dibs`'
"""
ADD_MINUTE = """
INSERT INTO dibs_minutes (minute, queue, done, retried, dead, cancelled, runs, ran, waits, waited, longest, depth)
VALUES (?, 'a', 1, 0, 0, 0, 1, 10, 0, 0, ?, ?)
"""


def write(broker, change):
    with broker._engine.session() as session, session.write():
        return change(session.connection)


def work_of(broker, act, monkeypatch):
    """Run `act` with one session for the whole broker, and return a measure of the database's work."""
    with broker._engine.session() as session, monkeypatch.context() as patch:
        connection = session.connection
        patch.setattr(type(broker._engine), "session", lambda *_, **__: nullcontext(session))
        if isinstance(connection, sqlite3.Connection):
            steps = []
            connection.set_progress_handler(lambda: steps.append(1), 1)
            act(broker, session)
            connection.set_progress_handler(None, 1)
            return len(steps)
        with connection.transaction():
            (before,) = connection.execute_verbatim(ROWS_READ).fetchone()
            act(broker, session)
            return connection.execute_verbatim(ROWS_READ).fetchone()[0] - before


def count_rows(broker, table):
    return write(broker, lambda connection: connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0])
