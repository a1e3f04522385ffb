"""Waiting for results on PostgreSQL: notifications, polling, and a server that goes away."""

import gc
import os
import threading
from contextlib import closing

import pytest

from dibs.brokers import connect
from dibs.brokers.postgres import results
from dibs.errors import BrokerUnavailable, StoreGone
from dibs.outcome import Done
from tests.support.waiting import TIMEOUT, job, receive, until

_LISTENERS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'waiter'"


def finish(broker, count=1):
    with closing(broker.consume(["mail"], limit=count)) as consumer:
        consumer.settle([(each, Done(each.message.body)) for each in receive(consumer, count)])


def watch(broker, *bodies):
    messages = [job("mail", body, task="t") for body in bodies]
    broker.send(messages)
    return [broker.ledger.watch(each.id, is_ours=True) for each in messages]


@pytest.fixture
def checks(monkeypatch):
    """A list that grows with each check that the waiting thread has completed."""
    done, check = [], results._Listener._check
    monkeypatch.setattr(results._Listener, "_check", lambda listener: done.append(check(listener)) or done[-1])
    return done


@pytest.fixture
def waiter(postgres_world):
    return postgres_world.open(f"{postgres_world.url}?application_name=waiter")


def test_a_broker_that_is_collected_closes_its_listening_connection(postgres_world, checks, monkeypatch):
    monkeypatch.setattr(results, "_IDLE", 3600.0)
    broker = connect(f"{postgres_world.url}?application_name=waiter")
    (future,) = watch(broker, b"1")
    until(lambda: checks)
    assert future.cancel()

    del broker
    gc.collect()

    until(lambda: not postgres_world.sql(_LISTENERS))


def test_the_ends_of_other_jobs_hardly_make_a_long_wait_query(postgres_world, waiter, checks, monkeypatch):
    monkeypatch.setattr(results, "_SHORTEST", 3600.0)
    monkeypatch.setattr(results, "_LONGEST", 3600.0)
    watch(waiter, b"1")
    until(lambda: len(checks) == 2)
    monkeypatch.setattr(results, "_DEAF_SHARE", 1e9, raising=False)  # as after a long wait

    for _ in range(20):
        postgres_world.sql('NOTIFY "dibs.ends"')
    count = len(checks)
    watch(waiter, b"2")

    assert count <= 3
    until(lambda: len(checks) > count)  # a new caller does not wait for that pause


def test_many_callers_share_one_connection(postgres_world, waiter, checks):
    bodies = [b"%d" % number for number in range(100)]
    futures = watch(waiter, *bodies)
    until(lambda: checks)
    connections = len(postgres_world.sql(_LISTENERS))

    finish(postgres_world.open(), 100)

    assert [future.result(TIMEOUT).result for future in futures] == bodies
    assert connections == 2  # the other one enqueues


def test_a_notification_wakes_the_caller(postgres_world, waiter, checks, monkeypatch):
    monkeypatch.setattr(results, "_SHORTEST", 3600)
    monkeypatch.setattr(results, "_LONGEST", 3600)
    (future,) = watch(waiter, b"1")
    until(lambda: checks)

    finish(postgres_world.open())

    assert future.result(TIMEOUT).result == b"1"


def test_an_end_without_a_notification_is_found(postgres_world, waiter, checks):
    (future,) = watch(waiter, b"1")
    until(lambda: checks)

    finish(postgres_world.open(f"{postgres_world.url}?notify=off"))

    assert future.result(TIMEOUT).result == b"1"


def test_a_caller_behind_a_pooler_gets_its_result(postgres_world, pgbouncer, checks):
    (future,) = watch(postgres_world.open(postgres_world.url_for(port=pgbouncer.port)), b"1")
    until(lambda: checks)

    finish(postgres_world.open())

    assert future.result(TIMEOUT).result == b"1"


def test_a_caller_waits_through_a_restart_and_the_outage_is_logged_once(postgres_world, waiter, caplog, monkeypatch):
    monkeypatch.setattr(results, "_RECONNECT", 0.01)
    (future,) = watch(waiter, b"1")

    postgres_world.node.stop()
    until(lambda: "cannot check for results" in caplog.text)
    postgres_world.node.start()
    finish(postgres_world.open())

    assert future.result(TIMEOUT).result == b"1"
    assert caplog.text.count("cannot check for results") == 1


def test_a_dropped_schema_ends_the_wait_with_an_error(postgres_world, waiter, checks):
    (future,) = watch(waiter, b"1")
    until(lambda: checks)

    postgres_world.sql("ALTER SCHEMA dibs RENAME TO other")

    assert isinstance(future.exception(TIMEOUT), StoreGone)


def test_the_connection_ends_when_no_caller_waits_and_returns_for_the_next(
    postgres_world, waiter, checks, monkeypatch
):
    monkeypatch.setattr(results, "_IDLE", 0.05)
    (future,) = watch(waiter, b"1")
    until(lambda: checks)

    future.cancel()

    until(lambda: len(postgres_world.sql(_LISTENERS)) == 1)
    (future,) = watch(waiter, b"2")
    finish(postgres_world.open(), 2)
    assert future.result(TIMEOUT).result == b"2"


def test_closing_the_broker_ends_the_wait_and_its_thread(waiter):
    before = set(threading.enumerate())
    (future,) = watch(waiter, b"1")

    waiter.close()

    assert isinstance(future.exception(0), BrokerUnavailable)
    assert set(threading.enumerate()) <= before


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_waits_on_its_own_connection(postgres_world, waiter, checks):
    message = job("mail", b"1", task="t")
    waiter.send([message])
    future = waiter.ledger.watch(message.id, is_ours=True)
    until(lambda: checks)

    if not (child := os.fork()):
        try:
            os._exit(waiter.ledger.watch(message.id, is_ours=True).result(TIMEOUT).result != b"1")
        finally:
            os._exit(2)
    until(lambda: len(postgres_world.sql(_LISTENERS)) == 4)
    finish(postgres_world.open())

    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert future.result(TIMEOUT).result == b"1"
