"""A tracing library, such as OpenTelemetry's for `sqlite3`, may wrap every connection of the process."""

import sqlite3
from contextlib import closing

from dibs import Dibs
from dibs.brokers.sqlite.storage import wal_checkpoints


class TracedConnection:
    """Passes `isinstance`, as the proxies of wrapt do."""

    def __init__(self, connection):
        vars(self)["_connection"] = connection

    @property
    def __class__(self):
        return type(self._connection)

    def __getattr__(self, name):
        return getattr(self._connection, name)

    def __setattr__(self, name, value):
        setattr(self._connection, name, value)


def test_jobs_run_through_checkpoints_of_the_wal(tmp_path, monkeypatch):
    connect = sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda *values, **options: TracedConnection(connect(*values, **options)))
    monkeypatch.setattr(wal_checkpoints, "_PAGES", 1)
    with closing(Dibs(f"sqlite:///{tmp_path}/jobs.db")) as app:
        job = app.task(name="double")(lambda number: 2 * number).enqueue(2)

        app.drain()

        assert job.result(timeout=10) == 4
