"""When a worker on an SQL broker stores the sums of its tasks."""

import math
from contextlib import closing

import pytest

from dibs.brokers.sql.ledger import recorder
from dibs.brokers.tables.ledger import task_sums
from dibs.errors import ReceiptLost, StoreUnusable
from dibs.ledger import periods
from dibs.model.message import now_ms
from dibs.outcome import Done, Run
from tests.conftest import make_world
from tests.support.waiting import job, receive, until


@pytest.fixture(params=["sqlite", "postgres"])
def broker(request):
    with closing(make_world(request.param, request)) as world:
        yield world.open()


def run_one(broker, consumer):
    broker.send([job("a", task="mail")])
    (delivery,) = receive(consumer, 1)
    outcome = delivery, Done(run=Run(now_ms(), now_ms()))
    consumer.settle([outcome])
    return outcome


def stored_runs(broker):
    columns = broker.ledger.task_sums(periods.window(0, None, now_ms() + periods.HOUR))
    return sum(tasks["mail"].runs for tasks in columns.values())


def test_sums_are_written_apart_from_settles_and_at_the_latest_on_closing(broker, monkeypatch):
    monkeypatch.setattr(recorder, "_WRITE_AFTER", math.inf)
    with closing(broker.consume(["a"], limit=1)) as consumer:
        run_one(broker, consumer)
        outcome = run_one(broker, consumer)
        with pytest.raises(ReceiptLost):
            consumer.settle([outcome])

        assert stored_runs(broker) == 0
    assert stored_runs(broker) == 2


def test_a_failed_write_warns_once_and_is_repeated_without_counting_twice(broker, monkeypatch, caplog):
    monkeypatch.setattr(recorder, "_WRITE_AFTER", 0.0)
    monkeypatch.setattr(recorder, "_RETRY_AFTER", 0.0)
    faults, fold = [StoreUnusable("the disk is full")] * 2, task_sums.fold

    def failing_fold(connection, now):
        if faults:
            raise faults.pop()
        return fold(connection, now)

    monkeypatch.setattr(task_sums, "fold", failing_fold)
    with closing(broker.consume(["a"], limit=1)) as consumer:
        run_one(broker, consumer)

        until(lambda: not consumer.receive(1) and stored_runs(broker) > 0)

    assert (stored_runs(broker), faults) == (1, [])
    assert caplog.text.count("The sums of tasks could not be stored") == 1
