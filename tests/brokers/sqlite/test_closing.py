"""Closing a broker while another thread begins to wait. Python crashes if a connection is closed during a query."""

import threading

import pytest

from dibs.brokers.tables import queries
from dibs.errors import BrokerUnavailable
from tests.support.waiting import TIMEOUT, job, until
from tests.support.worlds_sqlite import SqliteWorld


@pytest.fixture
def broker(tmp_path):
    world = SqliteWorld(tmp_path)
    yield world.open()
    world.close()


def test_closing_waits_for_the_query_of_a_wait_that_begins(broker, monkeypatch):
    broker.send([message := job("a")])
    waiter = broker._engine._open().waiting("")
    monkeypatch.setattr(waiter, "_renew_mask", list)  # its own thread makes no query, so it ends at once
    closer, outcomes, answers = threading.Thread(target=broker.close), queries.outcomes, []

    def query_during_close(*arguments, **options):
        closer.start()
        until(lambda: not waiter._thread.is_alive())
        closer.join(0.2)
        answers.append(outcomes(*arguments, **options))
        return answers[-1]

    monkeypatch.setattr(queries, "outcomes", query_during_close)
    future = broker.ledger.watch(message.id, is_ours=True)
    closer.join()

    assert answers == [{}]
    with pytest.raises(BrokerUnavailable, match="closed while waiting"):
        future.result(TIMEOUT)


def test_no_wait_begins_on_a_database_that_is_being_closed(broker, monkeypatch):
    opened = broker._engine._open()
    close = opened.store.close

    def wait_and_close():
        with pytest.raises(BrokerUnavailable, match="is closed"):
            opened.waiting("")
        close()

    monkeypatch.setattr(opened.store, "close", wait_and_close)

    broker.close()
