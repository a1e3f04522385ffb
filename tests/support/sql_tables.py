"""Reads and writes the tables of a SQL broker directly."""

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


def count_rows(broker, table):
    return write(broker, lambda connection: connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0])
