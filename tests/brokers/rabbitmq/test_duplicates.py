"""Removing duplicates of dead letters never removes the only one."""

from contextlib import closing, suppress

import pytest

from dibs.brokers.rabbitmq.admin import dead_scan
from dibs.errors import BrokerError
from tests.support.rabbitmq.letters import open_empty, publish, seen
from tests.support.waiting import until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.mark.filterwarnings("ignore:Reading the dead letters")
def test_a_letter_that_the_server_redelivers_to_its_reader_is_not_a_duplicate(rabbit_node, monkeypatch):
    monkeypatch.setattr(dead_scan, "_FIRST_WINDOW", 1)
    with closing(RabbitWorld(rabbit_node)) as world:
        broker = open_empty(world)
        publish(world, *({"message_id": name, "headers": {"dibs-put": f"{name}-0"}} for name in "xy"))

        with dead_scan.DeadScan(
            "a", broker._names, broker._address, deletes=True, may_declare=True, timeout=30
        ) as reader:
            batches = reader.batches()
            next(batches)
            next(batches)
            reader._link.run(lambda _: reader._channels[0].close(), 30, "closing, as a consumer timeout does")
            until(lambda: broker.queues()[0].dead == 1)
            with suppress(BrokerError):
                list(batches)

        until(lambda: broker.queues()[0].dead == 2)
        assert sorted(seen(broker)) == ["x", "y"]
