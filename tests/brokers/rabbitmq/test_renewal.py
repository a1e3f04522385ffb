"""Holding a job for longer than RabbitMQ's consumer_timeout, by renewing the hold in time."""

import logging
import socket
import time
from collections.abc import Iterator
from functools import partial

import msgspec
import pika
import pytest
from pika import exceptions

from dibs.brokers import connect
from dibs.brokers.contract import Consumer, Queue
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.queues.consumer import renewal
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.outcome import Dead, Done, Outcome, Released, RetryIn
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.rabbit_releases import RELEASE
from tests.support.rabbitmq.timeouts import hurry, relax
from tests.support.waiting import TIMEOUT, job, receive, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld, break_channel

#: These releases send the same count for the first and the second delivery after a lease.
PER_DEATH = 2 if (4,) <= RELEASE.version < (4, 3) else 1


@pytest.fixture
def world(rabbit_node: Node, caplog: pytest.LogCaptureFixture) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    caplog.set_level(logging.INFO)
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


def renewals(caplog: pytest.LogCaptureFixture) -> int:
    """Return how often a hold was renewed."""
    return sum("hold on long jobs is renewed" in record.getMessage() for record in caplog.records)


def lease(world: RabbitWorld, consumer: Consumer, queue: str) -> str:
    """Return the name of the consumer's lease queue."""
    assert isinstance(consumer, RabbitConsumer)
    return consumer._receiver._renewal._lease(queue)


def exists(world: RabbitWorld, queue: str) -> bool:
    """Tell whether the server has a queue of that name."""
    with world.channel() as channel:
        try:
            channel.queue_declare(queue, passive=True)
        except exceptions.ChannelClosedByBroker:
            return False
    return True


@pytest.mark.parametrize("outcome", ["done", "retry", "dead", "released"])
def test_a_job_whose_hold_was_renewed_is_settled_as_any_other(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, outcome: str
) -> None:
    broker = world.open()
    broker.send([job("a", b"x", headers={"mine": 1}, priority=3, attempt=2, error="earlier")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    hurry(consumer)
    until(lambda: renewals(caplog) >= 3)
    outcomes: dict[str, Outcome] = {
        "done": Done(),
        "retry": RetryIn(0.0, msgspec.structs.replace(held.message, attempt=3)),
        "dead": Dead("failed", "boom"),
        "released": Released(),
    }

    consumer.settle([(held, outcomes[outcome])])

    if outcome in {"retry", "released"}:
        (again,) = receive(consumer, 1)
        relax(consumer)
        assert again.message == msgspec.structs.replace(held.message, attempt=3 if outcome == "retry" else 2)
        consumer.settle([(again, Done())])
    consumer.close()
    assert receive_nothing(world.open().consume(["a"], limit=1))
    assert len(broker.dead("a", limit=9)) == (outcome == "dead")
    assert not exists(world, lease(world, consumer, "a"))


def test_what_is_renewed_is_in_nobody_elses_reach_and_outlives_the_channel_it_came_by(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("b")])
    consumer = broker.consume(["a", "b"], limit=2)
    held = receive(consumer, 2)
    hurry(consumer)
    until(lambda: all(delivery.receipt.session.is_lease for delivery in held))
    relax(consumer)

    break_channel(consumer)

    assert receive_nothing(world.open().consume(["a", "b"], limit=2), within=0.5)
    assert consumer.lost() == ()
    consumer.settle([(delivery, Done()) for delivery in held])
    consumer.close()
    assert receive_nothing(world.open().consume(["a", "b"], limit=2))


def test_what_was_renewed_and_lost_with_the_connection_is_held_again(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 300)
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    hurry(consumer)
    until(lambda: renewals(caplog) >= 1)
    relax(consumer)

    rabbit_node.eval('rabbit_networking:close_all_connections("by a test").')
    until(lambda: any("was redelivered" in record.getMessage() for record in caplog.records))

    assert consumer.lost() == ()
    assert receive_nothing(consumer)
    consumer.settle([(held, Done())])
    consumer.close()
    assert receive_nothing(world.open().consume(["a"], limit=1))
    with world.channel() as channel:
        channel.queue_delete(lease(world, consumer, "a"))  # dibs leaves it: what went by it is not in its hands


def test_what_can_not_be_published_back_when_its_worker_ends_comes_back_from_the_lease(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 2000)
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    assert isinstance(consumer, RabbitConsumer)
    monkeypatch.setattr(consumer._receiver.settlement, "requeue", lambda _: None)  # as if the server took nothing
    hurry(consumer)
    until(lambda: renewals(caplog) >= 1)
    relax(consumer)

    consumer.close()

    assert exists(world, lease(world, consumer, "a"))
    (again,) = receive(world.open().consume(["a"], limit=1), 1)
    assert again.message == held.message
    with world.channel() as channel:
        channel.queue_delete(lease(world, consumer, "a"))


@pytest.mark.releases
def test_what_a_dead_worker_held_by_a_lease_goes_to_another_one_as_it_was(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 300)
    broker, doomed = world.open(), world.open()
    consumer = doomed.consume(["a"], limit=1)
    with world.channel() as channel:
        properties = pika.BasicProperties(
            message_id="theirs",
            content_type="text/plain",
            correlation_id="c",
            headers={"mine": 1, "CC": [], "x-death": [{"queue": "theirs", "count": 2}]},
        )
        channel.confirm_delivery()
        channel.basic_publish(world.stored("dibs"), world.stored("a"), b"x", properties)
    (held,) = receive(consumer, 1)
    hurry(consumer)
    until(lambda: renewals(caplog) >= 2)
    assert isinstance(consumer, RabbitConsumer)

    end_without_a_word(consumer)
    (again,) = receive(broker.consume(["a"], limit=1), 1)

    assert again.message == held.message
    assert again.returns == PER_DEATH
    with world.channel() as channel:
        channel.queue_delete(lease(world, consumer, "a"))


def test_what_a_dead_worker_held_of_a_strangers_queue_goes_back_there(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 300)
    world.open().declare([Queue(name="other")])
    with world.channel() as stranger:
        stranger.queue_declare(world.stored("a"), durable=True)  # and bound to nothing of ours
        stranger.confirm_delivery()
        stranger.basic_publish("", world.stored("a"), b"x")
    consumer = world.open(may_declare=False).consume(["a"], limit=1)
    receive(consumer, 1)
    hurry(consumer)
    until(lambda: renewals(caplog) >= 1)
    assert isinstance(consumer, RabbitConsumer)

    end_without_a_word(consumer)

    (again,) = receive(world.open(may_declare=False).consume(["a"], limit=1), 1)
    assert again.message.body == b"x"
    with world.channel() as channel:
        channel.queue_delete(lease(world, consumer, "a"))


def end_without_a_word(consumer: RabbitConsumer) -> None:
    """End the connection as the death of its process does."""
    link = consumer._receiver.link
    connection = link._connection
    assert connection is not None

    def cut() -> None:
        link._is_closing = True
        connection._transport._sock.shutdown(socket.SHUT_RDWR)

    link.post(cut)


def test_copies_that_take_long_on_a_slow_network_do_not_go_back_meanwhile(
    world: RabbitWorld, rabbit_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 500)
    other = world.open()
    other.send([job("a", b"x" * 640_000) for _ in range(4)])
    with Proxy(rabbit_node.port) as proxy:
        slow = connect(proxy.url(), namespace=world.namespace)
        consumer = slow.consume(["a"], limit=4)
        held = receive(consumer, 4)
        assert isinstance(consumer, RabbitConsumer)
        proxy.delay = 0.1  # for each 64 KiB: a copy takes a second
        hurry(consumer)
        until(lambda: consumer._receiver._renewal._round is not None)
        relax(consumer)
        begun = consumer._receiver._renewal._round
        assert begun is not None

        until(begun.done)

        assert receive_nothing(other.consume(["a"], limit=4), within=1.0)
        assert consumer.lost() == ()
        proxy.delay = 0.0
        consumer.settle([(delivery, Done()) for delivery in held])
        slow.close()
    assert receive_nothing(world.open().consume(["a"], limit=4))


def test_a_job_whose_outcome_can_not_be_stored_is_renewed_until_it_can(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture
) -> None:
    broker = world.open()
    broker.send([job("a", attempt=2)])
    with world.channel() as channel:
        channel.queue_delete(world.stored("a.dead"))
    consumer = world.open(may_declare=False).consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    consumer.settle([(held, Dead("failed", "boom"))])
    until(lambda: "can't be stored" in caplog.text)

    hurry(consumer)
    until(lambda: renewals(caplog) >= 2)
    relax(consumer)

    world.open().declare([Queue(name="a")])
    until(lambda: broker.queues()[0].dead == 1)
    consumer.close()
    assert receive_nothing(world.open().consume(["a"], limit=1))
    assert len(broker.dead("a", limit=2)) == 1


def test_a_job_whose_retry_could_never_be_stored_comes_back_as_it_was(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_TTL", 300)
    broker = world.open()
    broker.send([job("a", attempt=2)])
    consumer = world.open(may_declare=False).consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    consumer.settle([(held, RetryIn(60.0, msgspec.structs.replace(held.message, attempt=3)))])
    until(lambda: "can't be stored" in caplog.text)  # there are no delay levels
    hurry(consumer)
    until(lambda: renewals(caplog) >= 1)
    relax(consumer)

    consumer.close()

    (again,) = receive(broker.consume(["a"], limit=1), 1)
    assert again.message == held.message
    with world.channel() as channel:
        channel.queue_delete(lease(world, consumer, "a"))


def test_who_may_not_declare_a_queue_renews_as_its_own_limit_is_unknown(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(renewal, "_is_old", lambda _: False)  # from 3.12 on a queue may have a limit of its own
    monkeypatch.setattr(renewal, "_INTERVAL", 0.2)
    broker = world.open()
    broker.declare([Queue(name="a", type="classic")])
    broker.send([job("a")])
    consumer = world.open(may_declare=False).consume(["a"], limit=1)

    (held,) = receive(consumer, 1)

    until(lambda: renewals(caplog) >= 1)
    consumer.settle([(held, Done())])
    consumer.close()
    assert receive_nothing(broker.consume(["a"], limit=1))


def test_short_jobs_are_not_renewed(world: RabbitWorld, caplog: pytest.LogCaptureFixture) -> None:
    broker = world.open()
    broker.send([job("a") for _ in range(50)])
    consumer = broker.consume(["a"], limit=1)
    hurry(consumer, 4.0)

    stalls = 0  # a job that the machine holds up is not short
    for _ in range(50):
        started = time.monotonic()
        (delivery,) = receive(consumer, 1)
        receive_nothing(consumer, within=0.05)
        consumer.settle([(delivery, Done())])
        stalls += int(time.monotonic() - started)

    assert renewals(caplog) <= stalls


def test_who_may_not_make_a_lease_queue_is_told_what_to_set_and_goes_on(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    world.open().send([job("a"), job("a")])

    with rabbit_node.user("worker", configure="^$", write=".*", read=".*") as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        consumer = broker.consume(["a"], limit=2)
        (held,) = receive(consumer, 1)
        hurry(consumer)
        until(lambda: any("can't be renewed" in record.getMessage() for record in caplog.records))
        (other,) = receive(consumer, 1)
        consumer.settle([(held, Done()), (other, Done())])
        broker.close()

    said = [record for record in caplog.records if "can't be renewed" in record.getMessage()]
    assert len(said) == 1
    assert "consumer_timeout = 31536000000" in said[0].getMessage()
    assert receive_nothing(world.open().consume(["a"], limit=1))


def test_a_worker_that_may_make_nothing_else_renews_with_the_rights_that_the_guide_names(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    world.open().send([job("a")])
    dibs, queue = (world.stored(name).replace(".", r"\.") for name in ("dibs", "a"))
    with rabbit_node.user(
        "worker",
        configure=rf"^{dibs}\.(roll|lease)\..*$",
        write=rf"^{dibs}(\.ledger|\.delay\..*|\.reply|\.roll\..*|\.lease\..*)?$",
        read=rf"^({queue}|{dibs}|{dibs}\.(control|roll.*|lease\..*))$",
    ) as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        consumer = broker.consume(["a"], limit=1)
        (held,) = receive(consumer, 1)
        hurry(consumer)
        until(lambda: renewals(caplog) >= 1)
        relax(consumer)
        consumer.settle([(held, Done())])
        broker.close()

    assert receive_nothing(world.open().consume(["a"], limit=1))


def test_a_worker_says_once_that_the_server_limits_running_times(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture
) -> None:
    broker = world.open()
    server = broker.capabilities.server
    consumer = broker.consume(["a"], limit=1)
    assert isinstance(consumer, RabbitConsumer)
    session = consumer._receiver._subscriptions["a"].session
    break_channel(consumer)
    until(lambda: consumer._receiver._subscriptions["a"].session not in {session, None})

    said = [record for record in caplog.records if "consumer_timeout" in record.getMessage()]

    assert [record.levelname for record in said] == (["INFO"] if server.startswith("RabbitMQ 3.1") else [])


def test_a_connection_that_is_lost_as_a_lease_ends_comes_back(world: RabbitWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)
    assert isinstance(consumer, RabbitConsumer)
    receiver = consumer._receiver

    async def lose(connection: AmqpConnection) -> None:
        channel = await Channel.open(connection)
        session = receiver.settlement.open_session(channel, is_lease=True)
        channel.watch(partial(receiver._renewal._on_session_closed, session))
        connection.abort()
        receiver.settlement.close_if_done(session)  # which closes the channel a moment later

    receiver.link.run(lose, TIMEOUT, "losing it")
    broker.send([job("a")])

    assert len(receive(consumer, 1)) == 1


@pytest.mark.releases
def test_a_long_job_leaves_its_queue_where_it_would_pin_the_log(world, monkeypatch):
    monkeypatch.setattr(renewal, "_INTERVAL", 0.2)
    broker = world.open()
    broker.declare([Queue(name="foreign", type="plain-quorum")])
    broker.send([job("a")])
    consumer = broker.consume(["a", "foreign"], limit=2)
    (held,) = receive(consumer, 1)
    broker.send([job("foreign")])
    (younger,) = receive(consumer, 1)

    until(lambda: younger.receipt.session.is_lease)

    until(lambda: held.receipt.session.is_lease == (RELEASE.version < (4, 3)))
    assert consumer.lost() == ()


def test_a_renewal_does_not_forget_earlier_deaths(world, monkeypatch):
    monkeypatch.setattr(renewal, "_TTL", 300)
    world.open().send([job("a", returns=2)])
    consumer = world.open().consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    hurry(consumer)
    until(lambda: held.receipt.session.is_lease)
    relax(consumer)

    end_without_a_word(consumer)

    (again,) = receive(world.open().consume(["a"], limit=1), 1)
    assert again.returns == 2 + PER_DEATH
