"""The queue that marks the start of a job with `on_crash="bury"`."""

from contextlib import closing

import pytest

from dibs import Done
from dibs.brokers import connect
from dibs.errors import BrokerError
from dibs.model.keys import with_keys
from tests.brokers.rabbitmq.checkpointing import KINDS, take
from tests.support.rabbitmq.checkpoint_queues import queues
from tests.support.start_marks import mark, marked
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld, break_channel

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


@pytest.mark.parametrize("kind", ["plain", "unique"])
def test_a_job_that_has_ended_leaves_no_queue(world, kind):
    broker = world.open()
    broker.send([job("a") if kind == "plain" else with_keys(job("a"), KINDS[kind])])
    consumer, delivery = take(broker)
    assert (mark(consumer, delivery), queues(world)) == ("stored", 1)

    consumer.settle([(marked(delivery), Done())])

    until(lambda: queues(world) == 0)


@pytest.mark.parametrize(("has_started", "answer"), [(True, "found"), (False, "stored")])
def test_a_job_starts_once_if_its_worker_loses_its_channel(world, has_started, answer):
    broker = world.open()
    broker.send([job("a")])
    first, delivery = take(broker)
    if has_started:
        assert mark(first, delivery) == "stored"
    successor = broker.consume(["a"], limit=1)
    first._receiver.on_ready = lambda _: None  # it would subscribe for its lost job

    break_channel(first)

    until(first.lost)
    assert has_started or mark(first, delivery) == "lost"
    assert mark(successor, receive(successor, 1)[0]) == answer


def test_a_server_at_its_limit_of_queues_refuses_the_mark(rabbit_node):
    # The work queue, its dead letters and those of delays.
    with rabbit_node.virtual_host({"max-queues": 3}) as url, closing(connect(f"{url}?ledger=off")) as broker:
        broker.send([job("a")])

        with pytest.raises(BrokerError, match=r"must be able to declare dibs\.checkpoint\.\*"):
            mark(*take(broker))
