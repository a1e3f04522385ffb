"""An error beside an exchange loses no outcome and no claimed job."""

import selectors

import pytest

from dibs.errors import BrokerBusy
from dibs.outcome import Done
from dibs.worker.supervisor.broker_client import BrokerClient
from tests.support.waiting import job
from tests.support.worlds_sqlite import SqliteWorld


@pytest.fixture
def client(tmp_path):
    """A client with one outcome to store, and one more job in its queue."""
    world = SqliteWorld(tmp_path)
    broker = world.open()
    broker.send([job("a", id="first"), job("a", id="second")])
    with selectors.DefaultSelector() as selector:
        client = BrokerClient(selector)
        client._broker, client._consumer = broker, broker.consume(["a"], limit=1)
        client.end(*client._consumer.receive(1), Done())
        yield client
    world.close()


def fail():
    raise BrokerBusy("on purpose")


def test_maintenance_that_keeps_failing_does_not_hold_back_an_outcome(client, monkeypatch):
    monkeypatch.setattr(client._consumer, "keep_house", fail)

    assert client.receive(1) == []
    client.pause.reset()
    assert client.receive(1) == []

    assert client._broker.ledger.job("first").status == "done"


def test_the_jobs_of_an_exchange_start_although_the_schedules_fail(client, monkeypatch):
    client.scheduling.due = 0.0
    monkeypatch.setattr(client.scheduling, "poll", fail)

    assert [each.message.id for each in client.receive(1)] == ["second"]

    assert client.faults.has_any
    assert not client.has_outcomes
