"""The connection that a process's threads share: a waiting enqueue does not block it, and it ends when it is idle."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from dibs import Dibs, JobExists, Unique
from dibs.brokers.postgres import shared_session
from tests.support.waiting import TIMEOUT, until

OTHERS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'dibs'"
WAITING = "SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"


def work(value=None): ...


@pytest.fixture
def app(postgres_world):
    with closing(Dibs(postgres_world.url, handover_timeout=2 * TIMEOUT)) as made:
        yield made


@pytest.mark.parametrize("options", [{}, {"unique": Unique(by="value")}], ids=["plain", "unique"])
def test_enqueues_that_wait_for_a_transaction_block_no_other_and_add_one_connection(postgres_world, app, options):
    task, ids = app.task(name="work", **options)(work), ["a", "b", "c"]

    with ThreadPoolExecutor(4) as pool, psycopg.connect(postgres_world.url) as other:
        app.enqueue_in(other, [task.using(id=each).prepare(each) for each in ids])
        duplicates = [pool.submit(task.using(id=each).enqueue, 2 * each) for each in ids]
        until(lambda: postgres_world.sql(WAITING) != [(0,)])

        assert pool.submit(lambda: task.enqueue().status()).result(TIMEOUT / 2) == "ready"
        until(lambda: postgres_world.sql(OTHERS) == [(2,)])
        assert not any(each.done() for each in duplicates)

    assert [type(each.exception()) for each in duplicates] == [JobExists] * 3
    until(lambda: postgres_world.sql(OTHERS) == [(1,)])


def test_a_waiting_enqueue_is_stored_when_the_transaction_rolls_back(postgres_world, app):
    task = app.task(name="work")(work).using(id="a")

    with ThreadPoolExecutor(1) as pool, psycopg.connect(postgres_world.url) as other:
        app.enqueue_in(other, [task.prepare()])
        duplicate = pool.submit(task.enqueue)
        until(lambda: postgres_world.sql(OTHERS) == [(2,)])
        other.rollback()

    assert duplicate.result().status() == "ready"


def test_an_idle_connection_ends_and_the_next_call_opens_another(postgres_world, app, monkeypatch):
    task = app.task(name="work")(work)
    task.enqueue()
    app.close()
    with monkeypatch.context() as patched:
        patched.setattr(shared_session, "_IDLE", 0.5)
        task.enqueue()

    until(lambda: postgres_world.sql(OTHERS) == [(0,)])

    assert task.enqueue().status() == "ready"
