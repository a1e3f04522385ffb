"""A producer waits for the locks of other connections, and a timeout names those of its own program."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from dibs import BrokerBusy, Dibs
from dibs.brokers.sqlite.storage import transactions
from tests.support.waiting import until

READ, WRITE = "SELECT id FROM orders", "INSERT INTO orders VALUES (4)"


def invoice(order: int) -> int:
    return order


@pytest.fixture
def connection(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db", timeout=60)) as connection:
        connection.executescript("CREATE TABLE orders (id); INSERT INTO orders VALUES (1), (2), (3)")
        yield connection


@pytest.fixture
def app(tmp_path, connection):
    with closing(Dibs(f"sqlite:///{tmp_path}/shop.db?share=1")) as app:
        yield app


@pytest.fixture
def task(app):
    return app.task(invoice)


@pytest.fixture
def hasty(tmp_path, connection):
    """The same app with a short timeout."""
    with closing(Dibs(f"sqlite:///{tmp_path}/shop.db?share=1", handover_timeout=0.2)) as app:
        yield app


def results(app):
    return sorted(int(outcome.result) for outcome in app.drain())


def test_enqueue_in_works_on_a_new_file_in_a_loop_over_a_query(app, task, connection):
    with connection:
        for (order,) in connection.execute(READ):
            app.enqueue_in(connection, [task.prepare(order)])

    assert results(app) == [1, 2, 3]


def test_enqueue_names_its_own_query_that_blocks_a_new_file(hasty, connection):
    task = hasty.task(invoice)
    cursor = connection.execute(READ)
    with pytest.raises(BrokerBusy, match="unfinished query"):
        task.enqueue(0)
    assert cursor.fetchall() == [(1,), (2,), (3,)]

    task.enqueue(0)
    for (order,) in connection.execute(READ):
        task.enqueue(order)

    assert results(hasty) == [0, 1, 2, 3]


def test_enqueue_in_after_a_plain_begin_survives_another_writer(app, task, connection, tmp_path):
    task.enqueue(0)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as other, connection:
        other.execute(WRITE)
        connection.execute("BEGIN")
        connection.set_trace_callback(lambda sql: sql.startswith(("INSERT", "UPDATE")) and other.commit())
        app.enqueue_in(connection, [task.prepare(1)])
    connection.set_trace_callback(None)

    assert results(app) == [0, 1]


@pytest.mark.parametrize("has_new_queue", [False, True])
def test_a_timeout_behind_a_blocked_cancel_names_our_transaction(hasty, connection, monkeypatch, has_new_queue):
    task = hasty.task(invoice)
    job = task.enqueue(0)
    blocked, take = threading.Event(), transactions.take_write_lock
    monkeypatch.setattr(transactions, "take_write_lock", lambda own: (blocked.set(), take(own)))

    with ThreadPoolExecutor() as pool, connection:
        connection.execute(WRITE)
        cancelling = pool.submit(job.cancel)
        until(blocked.is_set)
        if has_new_queue:
            hasty.queue("other")
        with pytest.raises(BrokerBusy, match="open transaction"):
            task.enqueue(1)
        assert "open transaction" in str(cancelling.exception())

    assert results(hasty) == [0]
