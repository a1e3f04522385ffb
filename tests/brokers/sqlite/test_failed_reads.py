"""A read that fails leaves no snapshot open. On an old snapshot, SQLite would refuse every later write."""

from contextlib import closing

import pytest

from dibs import BrokerError, Done
from tests.support.waiting import job, receive

pytestmark = pytest.mark.parametrize("world", ["sqlite"], indirect=True)

FAILING = "SELECT * FROM missing"


def test_a_consumer_works_on_while_the_error_of_a_read_is_kept(world, monkeypatch):
    with closing(world.open().consume(["a"], limit=1)) as consumer:
        monkeypatch.setattr("dibs.brokers.tables.pruning.has_forgettable", lambda own, _: own.execute(FAILING))
        with pytest.raises(BrokerError) as kept:
            consumer.receive(1)
        monkeypatch.undo()
        producer = world.open()
        producer.send([job("a", id="later")])

        (delivery,) = receive(consumer, 1)
        consumer.settle([(delivery, Done())])

    assert delivery.message.id == "later"
    assert kept.match("missing")
