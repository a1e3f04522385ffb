"""`enqueue_in` inside a savepoint."""

import functools
import sqlite3
from contextlib import closing, suppress

import pytest
import sqlalchemy
from sqlalchemy.orm import Session

from dibs import Dibs
from tests.sweeps.calls import points_of, run_until
from tests.sweeps.interrupting import Interruption

WRITE = sqlalchemy.text("INSERT INTO orders VALUES (1)")


def invoice(order: int) -> int:
    return order


@pytest.fixture
def connection(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id)")
        yield connection


@pytest.fixture
def app(tmp_path, connection):
    with closing(Dibs(f"sqlite:///{tmp_path}/shop.db?share=1")) as app:
        yield app


@pytest.fixture
def enqueue(app):
    task = app.task(invoice)
    return lambda connection, order: app.enqueue_in(connection, [task.prepare(order)])


@pytest.fixture
def engine(tmp_path):
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db")
    yield engine
    engine.dispose()


@pytest.fixture(params=["session", "connection"])
def session(request, engine):
    with Session(engine) if request.param == "session" else engine.connect() as session:
        yield session


def stored(app, connection):
    orders = connection.execute("SELECT count(*) FROM orders").fetchall()[0][0]
    return orders, sorted(int(outcome.result) for outcome in app.drain())


@pytest.mark.parametrize("writes", [0, 1])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_the_transaction_decides_about_the_jobs_of_its_savepoints(app, enqueue, connection, session, writes, end):
    with session.begin_nested():
        for _ in range(writes):
            session.execute(WRITE)
        with session.begin_nested():
            enqueue(session, 1)
    with session.begin_nested():
        enqueue(session, 2)
    getattr(session, end)()

    assert stored(app, connection) == ((writes, [1, 2]) if end == "commit" else (0, []))


def test_a_failed_savepoint_loses_only_its_own_rows_and_jobs(app, enqueue, connection, session):
    failing = session.begin_nested()
    session.execute(WRITE)
    enqueue(session, 1)
    failing.rollback()
    with session.begin_nested():
        enqueue(session, 2)
    session.commit()
    with session.begin_nested():
        enqueue(session, 3)
    session.rollback()

    assert stored(app, connection) == (0, [2])


def test_in_autocommit_mode_the_savepoint_is_the_transaction(app, enqueue, connection, engine):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as session, session.begin_nested():
        session.execute(WRITE)
        enqueue(session, 1)

    assert stored(app, connection) == (1, [1])


@pytest.mark.parametrize(("begin", "expected"), [("BEGIN", (0, [])), ("", (1, [1]))])
def test_with_plain_sqlite3_the_job_shares_the_fate_of_the_rows(app, enqueue, connection, begin, expected):
    connection.execute(begin)
    connection.execute("SAVEPOINT part")
    enqueue(connection, 1)
    connection.execute(WRITE.text)
    connection.execute("RELEASE part")
    connection.rollback()

    assert stored(app, connection) == expected


def test_a_caller_that_commits_after_an_interruption_stores_all_jobs_or_none(app, connection):
    tasks = [app.task(name=name)(invoice) for name in ("first", "second")]  # each needs a statement
    stored = set()

    def prepare():
        calls = [task.prepare(1) for task in tasks]
        return functools.partial(app.enqueue_in, connection, calls), [call.id for call in calls]

    def interrupt(_):
        raise Interruption

    for point in points_of(prepare):
        connection.commit()
        call, ids = prepare()
        with suppress(Interruption):
            run_until(call, point, interrupt)
        connection.commit()
        stored.add(len(app.broker.ledger.find(ids)))

    assert stored == {0, 2}


@pytest.mark.parametrize("has_session", [False, True])
def test_an_error_that_ends_the_whole_transaction_is_raised_as_the_drivers(connection, engine, enqueue, has_session):
    with connection:
        enqueue(connection, 1)
    connection.execute("CREATE TRIGGER ends BEFORE INSERT ON dibs_jobs BEGIN SELECT RAISE(ROLLBACK, 'ended'); END")

    with Session(engine) as session:
        own = session if has_session else connection
        own.execute(WRITE if has_session else WRITE.text)

        with pytest.raises(sqlite3.OperationalError, match="rolled back the whole transaction"):
            enqueue(own, 2)
