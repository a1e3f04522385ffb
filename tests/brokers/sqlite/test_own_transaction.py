"""Enqueueing while the program has a transaction of its own on the same file."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import sqlalchemy
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from dibs import BrokerBusy, Dibs, JobExists, StoreUnusable, UsageError
from dibs.brokers.sqlite.storage import transactions
from dibs.process.deadlines import within
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_sqlite import Process

WRITE = "INSERT INTO orders VALUES (1)"


def invoice(order: int) -> int:
    return order


@pytest.fixture
def path(tmp_path):
    return tmp_path / "shop.db"


@pytest.fixture
def connection(path):
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("CREATE TABLE orders (id)")
        yield connection


@pytest.fixture
def app(path, connection):
    with closing(Dibs(f"sqlite:///{path}?share=1")) as app:
        yield app


@pytest.fixture
def task(app):
    return app.task(invoice)


@pytest.fixture
def engine(path):
    engine = sqlalchemy.create_engine(f"sqlite:///{path}")
    yield engine
    engine.dispose()


@pytest.fixture
def hasty(path, connection):
    """The same app with a short timeout."""
    with closing(Dibs(f"sqlite:///{path}?share=1", handover_timeout=0.2)) as app:
        yield app


def results(app):
    return sorted(int(outcome.result) for outcome in app.drain())


@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN EXCLUSIVE"])
def test_enqueue_in_works_on_a_new_file_after_a_write(app, task, connection, journal, begin):
    connection.execute(f"PRAGMA journal_mode = {journal}")

    for first, end in ((1, connection.rollback), (3, connection.commit)):
        connection.execute(begin)
        connection.execute(WRITE)
        app.enqueue_in(connection, [task.prepare(first)])
        app.enqueue_in(connection, [task.prepare(first + 1)])
        end()

    assert results(app) == [3, 4]
    assert connection.execute("SELECT * FROM orders").fetchall() == [(1,)]


def test_a_refused_job_leaves_the_first_transaction_usable(app, task, connection):
    with connection:
        connection.execute(WRITE)
        with pytest.raises(JobExists):
            app.enqueue_in(connection, [task.using(id="same").prepare(order) for order in (1, 2)])
        app.enqueue_in(connection, [task.prepare(3)])

    assert results(app) == [3]


def test_enqueue_in_creates_no_tables_in_a_database_that_is_not_shared(path, connection):
    app = Dibs(f"sqlite:///{path}")
    connection.execute(WRITE)

    with pytest.raises(StoreUnusable, match="share=1"):
        app.enqueue_in(connection, [app.task(invoice).prepare(1)])


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize("kind", ["session", "scoped session", "connection"])
def test_jobs_follow_a_sqlalchemy_transaction(app, task, engine, kind, has_written):
    make = {
        "session": lambda: Session(engine),
        "scoped session": lambda: scoped_session(sessionmaker(engine)),
        "connection": engine.connect,
    }
    with closing(make[kind]()) as session:
        for order, end in enumerate((session.rollback, session.commit)):
            if has_written:
                session.execute(sqlalchemy.text(WRITE))
            app.enqueue_in(session, [task.prepare(order)])
            end()

    assert results(app) == [1]


def test_an_object_without_a_transaction_is_refused_by_name(app, task, engine):
    with pytest.raises(UsageError, match=r"session or connection.*Engine"):
        app.enqueue_in(engine, [task.prepare(1)])


@pytest.mark.parametrize("state", ["new file", "exclusive lock", "new queue", "in use"])
def test_an_enqueue_that_times_out_names_the_programs_own_transaction(hasty, connection, state):
    task = hasty.task(invoice)
    if state in {"new queue", "in use"}:
        task.enqueue(0)
        hasty.drain()
    if state == "new queue":
        hasty.queue("other")
    connection.execute("BEGIN EXCLUSIVE" if state == "exclusive lock" else "BEGIN")
    connection.execute(WRITE)

    with pytest.raises(BrokerBusy, match=r"open transaction.*enqueue_in"):
        task.enqueue(1)
    connection.commit()
    task.enqueue(2)

    assert results(hasty) == [2]
    assert connection.execute("SELECT * FROM orders").fetchall() == [(1,)]


@pytest.fixture
def checked(monkeypatch):
    """Set once a waiting send has looked for a deadlock and found none."""
    event, check = threading.Event(), transactions.refuse_deadlock
    monkeypatch.setattr(transactions, "refuse_deadlock", lambda path: (check(path), event.set()))
    return event


def test_a_timeout_behind_a_thread_that_waits_for_our_transaction_names_it(app, task, connection, checked):
    task.enqueue(0)

    with ThreadPoolExecutor() as pool, connection:
        connection.execute(WRITE)
        pool.submit(task.enqueue, 1)
        until(checked.is_set)
        with pytest.raises(BrokerBusy, match="open transaction"):
            within(0, lambda: task.enqueue(2))

    assert results(app) == [0, 1]


def test_enqueue_waits_for_a_transaction_that_another_thread_will_end(app, task, path, connection, checked):
    task.enqueue(0)
    connection.execute("BEGIN")
    connection.execute("SELECT * FROM orders").fetchall()

    with closing(sqlite3.connect(path, check_same_thread=False)) as shared, ThreadPoolExecutor() as pool:
        shared.execute(WRITE)
        pool.submit(lambda: (checked.wait(TIMEOUT), shared.commit()))
        task.enqueue(1)

    assert checked.is_set()
    assert results(app) == [0, 1]


def test_the_handler_of_a_signal_that_arrives_during_a_checkpoint_can_enqueue(tmp_path):
    script = """
import _thread, collections, functools
broker.send([job("a")])
signal.signal(signal.SIGUSR1, lambda *_: broker.send([job("a")]))
# A callback without Python code, which leaves the signal pending.
signals = collections.defaultdict(functools.partial(_thread.interrupt_main, signal.SIGUSR1))
connection = broker._engine._open().commits._connection
connection.set_trace_callback(signals.__getitem__)
with broker._engine._open().commits.turn:
    broker._engine._open().store._checkpoints.make(connection)
say(broker.queues()[0].ready)
"""
    with Process(f"sqlite:///{tmp_path}/dibs.db", script) as process:
        assert process.heard() == "2"
