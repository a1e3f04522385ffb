"""`enqueue_in` inside a sandbox."""

import sqlite3
from contextlib import closing

import pytest

from dibs import JobExists, UsageError


@pytest.fixture
def connection():
    with closing(sqlite3.connect(":memory:")) as opened:
        yield opened


@pytest.mark.parametrize(
    ("steps", "stored"),
    [
        ([1], []),
        ([1, "COMMIT", 2, "ROLLBACK", 3, "/* last */ end"], [1, 3]),
        (["BEGIN", "SAVEPOINT a", 1, "ROLLBACK TO a", 2, "COMMIT"], [2]),
        ([1, 'SAVEPOINT "a"', 2, "SAVEPOINT a", 3, "RELEASE a", "ROLLBACK TO SAVEPOINT a", "COMMIT"], [1]),
        ([1, "SAVEPOINT a", 2, "RELEASE a", "ROLLBACK"], []),
        (["SAVEPOINT a", 1, "RELEASE a"], [1]),
        ([1, "CREATE VIRTUAL TABLE words USING fts5(word)", "INSERT INTO words VALUES ('a')", "COMMIT"], [1]),
    ],
)
def test_only_committed_jobs_exist(sandbox, app, double, connection, *, steps, stored):
    for step in steps:
        if isinstance(step, int):
            app.enqueue_in(connection, [double.prepare(step)])
        else:
            connection.execute(step)
    connection.close()

    assert [job.arguments["number"] for job in sandbox.enqueued()] == stored


def test_a_commit_that_fails_stores_nothing(sandbox, app, double, connection):
    connection.execute("PRAGMA foreign_keys = ON")
    connection.execute("CREATE TABLE nodes (id PRIMARY KEY, parent REFERENCES nodes DEFERRABLE INITIALLY DEFERRED)")

    with pytest.raises(sqlite3.IntegrityError), connection:
        connection.execute("INSERT INTO nodes VALUES (1, 2)")
        app.enqueue_in(connection, [double.prepare(1)])

    assert sandbox.enqueued() == []


def test_an_eager_job_runs_after_the_commit_of_a_session(sandbox, app, double, connection):
    from sqlalchemy import create_engine
    from sqlalchemy.orm import Session

    sandbox.eager = True

    with Session(create_engine("sqlite://", creator=lambda: connection)) as session, session.begin():
        (job,) = app.enqueue_in(session, [double.prepare(21)])
        assert sandbox.enqueued() == []

    assert job.result(0) == 42
    assert connection.execute("SELECT * FROM sqlite_master").fetchall() == []


def test_a_merged_call_leads_to_the_job_that_does_the_work(sandbox, app, connection):
    sync = app.task(name="sync", unique=True)(lambda: 7)
    sync.enqueue()

    with connection:
        (job,) = app.enqueue_in(connection, [sync.prepare()])

    assert len(sandbox.drain()) == 1
    assert job.result() == 7


def test_the_errors_are_those_of_sqlite(sandbox, app, double, connection):
    double.using(id="taken").enqueue(1)
    connection.isolation_level = None

    with pytest.raises(UsageError, match="autocommit"):
        app.enqueue_in(connection, [double.prepare(1)])
    connection.execute("BEGIN")
    with pytest.raises(JobExists):
        app.enqueue_in(connection, [double.using(id="taken").prepare(1)])
