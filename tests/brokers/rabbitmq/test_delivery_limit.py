"""Reading a queue never uses up its delivery limit."""

import datetime as dt
import re
from contextlib import closing
from decimal import Decimal

import pytest

from dibs.brokers import connect
from dibs.brokers.contract import Queue
from dibs.brokers.rabbitmq.admin.copier import Copier
from dibs.errors import AccessRefused, BrokerBusy
from dibs.model.selection import Selection
from tests.support.rabbit_releases import RELEASE
from tests.support.rabbitmq.letters import lay, open_empty, publish, seen
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.admin.browser._QUIET", 0.005)
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


def open_limited(world, arguments, queue="a.dead"):
    with world.channel() as channel:
        channel.queue_declare(world.stored(queue), durable=True, arguments={"x-queue-type": "quorum"} | arguments)
    return open_empty(world)


@pytest.mark.parametrize("setup", ["plain quorum queue", "policy"])
def test_every_letter_can_be_replayed_after_100_listings(world, rabbit_node, setup):
    if setup == "policy":
        rabbit_node.ctl("set_policy", world.namespace, f"^{world.stored('a.dead')}$", '{"delivery-limit": 5}')
    broker = open_empty(world) if setup == "policy" else open_limited(world, {})
    ids = lay(world, 3)

    for _ in range(100):
        assert seen(broker) == ids

    assert broker.replay("a") == 3
    assert [each.message.id for each in receive(broker.consume(["a"], limit=3), 3)] == ids


def test_pages_filters_and_ctrl_c_leave_the_other_letters_of_a_full_queue(world):
    broker = open_limited(world, {"x-delivery-limit": 1, "x-max-length": 250})
    ids = lay(world, 250)

    for _ in range(3):
        assert [letter.message.id for letter in broker.dead("a", limit=2, after=ids[0])] == ids[1:3]
    for change in [broker.drop] * 3 + [broker.replay] * 3:
        assert change("a", Selection(ids=frozenset({ids.pop(7)}))) == 1
    for _ in range(3):
        letters = broker.each_dead("a")
        next(letters)
        with pytest.raises(KeyboardInterrupt):
            letters.throw(KeyboardInterrupt)

    assert sorted(seen(broker)) == ids


@pytest.mark.parametrize("priorities", ["949944949", "4499999", "99444"])
def test_letters_of_mixed_priorities_keep_their_order(world, priorities):
    broker = open_empty(world)
    publish(world, *({"message_id": str(place), "priority": int(each)} for place, each in enumerate(priorities)))

    listings = [list(broker.each_dead("a")) for _ in range(4)]

    assert listings == [listings[0]] * 4


def test_an_operator_lists_letters_without_changing_them(world, rabbit_node):
    broker = open_limited(world, {"x-delivery-limit": 1})
    headers = {"raw": b"\xff\x00", "price": Decimal("1.5"), "at": dt.datetime(2020, 1, 2, tzinfo=dt.UTC)}
    publish(world, {"headers": headers | {"CC": [world.stored("a")]}, "user_id": "guest"})
    exchange = f"^{re.escape(world.stored('dibs'))}$"

    with (
        rabbit_node.user(world.namespace, configure="^$", write=exchange, read=".*") as url,
        closing(connect(url, namespace=world.namespace)) as operator,
    ):
        listings = [list(operator.each_dead("a")) for _ in range(4)]

    assert listings == [listings[0]] * 4
    assert [(info.ready, info.dead) for info in broker.queues()] == [(1, 1)]
    with world.channel() as channel:
        stored = channel.basic_get(world.stored("a.dead"))[1].headers
    assert {name: stored[name] for name in headers} == headers


def test_a_delayed_job_whose_queue_was_deleted_survives_listings(world):
    broker = open_limited(world, {"x-delivery-limit": 1}, "dibs.dead")
    broker.declare([Queue(name="eu.mail")])
    broker.send([job("a", delay=3.0)])
    with world.channel() as channel:
        channel.queue_delete(world.stored("eu.mail"))
        channel.confirm_delivery()
        channel.basic_publish(*broker._names.route("eu.mail", 1), b"x")
    until(lambda: broker.dead("dibs", limit=1))

    for _ in range(4):
        assert [(each.message.queue, each.message.headers) for each in broker.each_dead("dibs")] == [("eu.mail", {})]


def test_a_listing_that_cannot_publish_costs_no_letter(world, rabbit_node):
    broker = open_limited(world, {"x-delivery-limit": 0})
    ids = lay(world, 3)

    def check(reader, refusal, match):
        if RELEASE.version >= (4, 3):
            assert seen(reader) == ids
        else:
            with pytest.raises(refusal, match=match):
                seen(reader)

    with (
        rabbit_node.user(world.namespace, configure="^$", write="^$", read=".*") as url,
        closing(connect(url, namespace=world.namespace)) as reader,
    ):
        check(reader, AccessRefused, "write to the exchange")
    with rabbit_node.alarm():
        check(broker, BrokerBusy, "low on memory")

    assert seen(broker) == ids


def test_duplicates_left_by_an_interrupted_listing_are_removed(world, monkeypatch):
    broker = open_empty(world)
    publish(world, *({"message_id": "twin", "headers": {"dibs-put": put}} for put in ("a-0", "b-0")))

    async def lose_acknowledgements(copier, channel, tags):
        copier.discard((channel, tag) for tag in tags)

    with monkeypatch.context() as patch:
        patch.setattr(Copier, "_acknowledge", lose_acknowledgements)
        seen(broker)

    assert seen(broker) == ["twin", "twin"]
    until(lambda: broker.queues()[0].dead == 2)
