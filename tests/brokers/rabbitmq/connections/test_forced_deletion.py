"""A quorum queue that is deleted by force does not tell the channels that published to it."""

from contextlib import closing

import pytest

from tests.support.rabbit_releases import RELEASE
from tests.support.waiting import job, receive
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


def test_a_producer_recreates_and_uses_a_queue_that_was_deleted_by_force(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as world:
        broker = world.open()
        broker.send([job("a", b"before")])
        rabbit_node.eval(
            f'Name = rabbit_misc:r(<<"/">>, queue, <<"{world.stored("a")}">>),'
            "{ok, Queue} = rabbit_amqqueue:lookup(Name),"
            "ok = ra:force_delete_server(quorum_queues, amqqueue:get_pid(Queue)),"
            f'ok = rabbit_amqqueue:internal_delete({"Name" if RELEASE.version < (3, 12) else "Queue"}, <<"test">>).'
        )

        broker.send([job("a", b"after")])

        (delivery,) = receive(broker.consume(["a"], limit=1), 1)
        assert delivery.message.body == b"after"
