"""A supervisor receives jobs that came back without an outcome."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dibs.brokers.sql.broker import SqlBroker
from dibs.worker.supervisor.crashes import CRASH_LIMIT


@pytest.fixture
def slot_count():
    return 2


@pytest.fixture
def counts_deaths():
    return True


@pytest.fixture(autouse=True)
def capabilities(monkeypatch, counts_deaths):
    real = SqlBroker.capabilities.fget
    changed = property(lambda broker: replace(real(broker), counts_deaths=counts_deaths))
    monkeypatch.setattr(SqlBroker, "capabilities", changed)


def redeliver(worker, returns):
    deliveries = [replace(each, returns=returns) for each in worker.consumer.receive(2)]
    with patch.object(worker.consumer, "receive", return_value=deliveries):
        worker.turn()


@pytest.mark.parametrize(
    ("counts_deaths", "returns", "status"), [(True, 1, "dead"), (False, 1, "running"), (False, 2, "dead")]
)
def test_a_return_that_may_be_a_requeue_does_not_bury_a_suspect(worker, returns, status):
    worker.enqueue(is_suspect=True, crashes=CRASH_LIMIT - 1)

    redeliver(worker, returns)

    assert worker.stored() == [status]


def test_a_crash_is_stored_before_another_job_can_kill_the_worker(worker):
    worker.enqueue(is_suspect=True, crashes=CRASH_LIMIT - 1)
    worker.enqueue()
    send, at_start = worker.handle.link.flush, []

    with patch.object(worker.handle.link, "flush", lambda: at_start.append(worker.stored()) or send()):
        redeliver(worker, 1)

    assert at_start[0] == ["dead", "running"]
