"""Enqueueing on RabbitMQ: routing, confirms, refusals and limits."""

import asyncio
import contextlib
import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest

from dibs.brokers import connect
from dibs.brokers.contract import Queue
from dibs.brokers.rabbitmq.amqp import connection, link, login
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import Confirm
from dibs.brokers.rabbitmq.amqp.publisher import Publisher
from dibs.brokers.rabbitmq.broker import RabbitBroker
from dibs.brokers.rabbitmq.queues.batch import batch_of
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import Topology
from dibs.brokers.url import parse
from dibs.errors import (
    AccessRefused,
    BadName,
    BadOption,
    BadURL,
    BrokerBusy,
    BrokerError,
    BrokerUnavailable,
    DibsError,
    HandoverUncertain,
    MessageTooLarge,
    UsageError,
)
from dibs.model.backoff import Backoff
from dibs.model.message import new_id
from dibs.outcome import Dead, Done, RetryIn
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.rabbitmq.ledgers import wait_for_confirms
from tests.support.rabbitmq.timeouts import short_timeout
from tests.support.waiting import TIMEOUT, job, receive, receive_exactly, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


@pytest.fixture
def closed_port():
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


def declare_small(world: RabbitWorld) -> None:
    """Make a queue, `small`, that refuses what comes when it has one message."""
    arguments = {"x-queue-type": "quorum", "x-max-length": 1, "x-overflow": "reject-publish"}
    with world.channel() as stranger:
        stranger.queue_declare(world.stored("small"), durable=True, arguments=arguments)


def test_threads_that_enqueue_for_the_first_time_at_once_declare_each_thing_once(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    assert isinstance(broker, RabbitBroker)
    declared: list[object] = []
    for name in ("_declare_or_adopt", "_declare_exchanges", "_declare_level"):
        monkeypatch.setattr(Topology, name, noted(getattr(Topology, name), declared))

    with ThreadPoolExecutor(8, thread_name_prefix="producer") as pool:
        list(pool.map(broker.send, [[job("a"), job("a", delay=0.2)] for _ in range(8)]))

    assert world.stored("a") in declared
    assert [what for what in declared if declared.count(what) > 1] == []
    assert len(receive(broker.consume(["a"], limit=16), 16)) == 16


def noted(method: Callable[..., Any], calls: list[object]) -> Callable[..., Any]:
    """Return a method of `Topology` that notes what it is called for."""

    async def note(topology: Topology, connection: object, *what: object) -> object:
        calls.append(what[0] if what else method.__name__)
        return await method(topology, connection, *what)

    return note


def test_an_enqueue_that_is_never_answered_holds_up_no_other(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.producer._LAST_ANSWERS", 3600.0)
    broker = world.open()
    assert isinstance(broker, RabbitBroker)
    broker.send([job("a")])
    publisher = broker._producer()
    until(
        lambda: publisher.ledger_writer._publisher and not publisher.ledger_writer._bytes
    )  # its channel stays unpatched
    before = publisher._publisher
    with monkeypatch.context() as patch:
        patch.setattr(Publisher, "_on_confirm", lambda *_: None)  # as where a queue has no leader
        publisher.link.post(publisher._on_channel_closed, ConnectionError())
        until(lambda: publisher._publisher not in {None, before})
        with short_timeout(broker, 2.0), pytest.raises(HandoverUncertain):
            broker.send([job("a")])

    publisher._is_stale = True  # as when another queue is full

    broker.send([job("a")])


def test_an_outcome_that_is_never_answered_holds_up_no_other_for_long(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.producer._LAST_ANSWERS", 0.5)
    declare_small(world)
    broker = world.open()
    assert isinstance(broker, RabbitBroker)
    broker.send([job("a")])
    publisher = broker._producer()
    until(
        lambda: publisher.ledger_writer._publisher and not publisher.ledger_writer._bytes
    )  # its channel stays unpatched
    before, on_confirm = publisher._publisher, Publisher._on_confirm

    def miss_the_first(publisher: Publisher, confirm: Confirm) -> None:
        if confirm.tag > 1:
            on_confirm(publisher, confirm._replace(is_multiple=False))

    with monkeypatch.context() as patch:
        patch.setattr(Publisher, "_on_confirm", miss_the_first)  # as where a queue has lost its leader
        publisher.link.post(publisher._on_channel_closed, ConnectionError())
        until(lambda: publisher._publisher not in {None, before})
    outcome = batch_of([job("a")], publisher.topology.names)
    publisher.submit(outcome, lambda: None)
    until(lambda: publisher._publisher and publisher._publisher.pending_count)

    with short_timeout(broker, 5.0), pytest.raises((BrokerBusy, HandoverUncertain)):
        for _ in range(10):
            broker.send([job("small")])

    broker.send([job("a")])
    until(lambda: outcome.is_stored)


def test_a_channel_is_replaced_again_and_again_while_answers_are_missing(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.producer._STALE", Backoff(first=0.1, limit=0.2, jitter=False))
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.producer._LAST_ANSWERS", 0.05)
    declare_small(world)
    broker = world.open()
    assert isinstance(broker, RabbitBroker)
    broker.send([job("a")])
    publisher = broker._producer()
    outcome = batch_of([job("a")], publisher.topology.names)
    channels: set[Channel | None] = set()
    on_confirm = Publisher._on_confirm

    def miss(publisher: Publisher, confirm: Confirm) -> None:
        channels.add(publisher.channel)
        for tag in sorted(publisher._pending):
            is_meant = tag <= confirm.tag if confirm.is_multiple else tag == confirm.tag
            if is_meant and (publisher._pending[tag][1] != (outcome, 0) or len(channels) > 5):
                on_confirm(publisher, confirm._replace(tag=tag, is_multiple=False))

    monkeypatch.setattr(Publisher, "_on_confirm", miss)  # as where a queue has no leader for long
    publisher.link.post(publisher._on_channel_closed, ConnectionError())
    publisher.submit(outcome, lambda: None)

    def refuse() -> bool:
        with short_timeout(broker, 0.5), contextlib.suppress(BrokerError):
            broker.send([job("small")])
        return outcome.is_stored

    until(refuse)


def test_a_login_that_was_refused_is_tried_again_though_nobody_asks(
    rabbit_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link, "_REFUSED_PAUSE", 0.1)
    with rabbit_node.user("late", configure=".*", write=".*", read=".*") as url:
        rabbit_node._call_users("change_password", "late", "another")
        broker = connect(url, namespace="late")
        assert isinstance(broker, RabbitBroker)
        with contextlib.closing(broker):
            with pytest.raises(AccessRefused):
                broker.queues()

            rabbit_node._call_users("change_password", "late", "secret")

            until(lambda: broker._producer().link.trouble is None)


def test_a_message_whose_queue_was_deleted_makes_it_again(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"before")])
    with world.channel() as channel:
        channel.queue_delete(world.stored("a"))

    broker.send([job("a", b"after")])

    (delivery,) = receive(broker.consume(["a"], limit=1), 1)
    assert delivery.message.body == b"after"


def test_a_message_is_sent_though_the_exchange_was_deleted(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a", b"before")])
    with world.channel() as channel:
        channel.exchange_delete(world.stored("dibs"))

    broker.send([job("a", b"after")])

    got = receive(broker.consume(["a"], limit=2), 2)
    assert b"after" in {delivery.message.body for delivery in got}


def test_a_thousand_messages_are_written_in_a_few_pieces(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a")])
    writes: list[int] = []
    publish = Publisher.publish

    def counted(channel: Publisher, letters: Any, behind: bytes = b"") -> None:
        writes.append(len(letters))
        publish(channel, letters, behind)

    monkeypatch.setattr(Publisher, "publish", counted)

    broker.send([job("a") for _ in range(1000)])

    assert writes == [1000]


def test_a_batch_larger_than_the_window_is_stored_whole(world: RabbitWorld) -> None:
    broker = world.open()

    broker.send([job("a") for _ in range(5000)])

    until(lambda: broker.queues()[0].ready == 5000)


def test_a_queue_of_strangers_is_used_as_it_is_with_a_warning(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture
) -> None:
    broker = world.open()
    with world.channel() as channel:
        channel.queue_declare(world.stored("task_queue"), durable=True)

    broker.send([job("task_queue", b"1"), job("task_queue", b"2")])

    got = receive(broker.consume(["task_queue"], limit=2), 2)
    assert {delivery.message.body for delivery in got} == {b"1", b"2"}
    warnings = [record.getMessage() for record in caplog.records if "different arguments" in record.getMessage()]
    assert ["x-queue-type" in warning for warning in warnings] == [True]


def test_a_classic_queue_is_declared_as_strangers_declare_it(world: RabbitWorld) -> None:
    broker = world.open()
    broker.declare([Queue(name="task_queue", type="classic")])

    with world.channel() as channel:
        channel.queue_declare(world.stored("task_queue"), durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", world.stored("task_queue"), b"Pune....")

    (delivery,) = receive(broker.consume(["task_queue"], limit=1), 1)
    assert (delivery.message.text, delivery.message.task) == ("Pune....", None)


def test_a_stream_is_refused(world: RabbitWorld) -> None:
    with world.channel() as channel:
        channel.queue_declare(world.stored("log"), durable=True, arguments={"x-queue-type": "stream"})

    with pytest.raises(BrokerError, match="stream"):
        world.open().send([job("log")])


def test_who_may_not_declare_is_told_that_the_queue_is_missing(world: RabbitWorld) -> None:
    world.open().send([job("there")])
    broker = world.open(may_declare=False)

    broker.send([job("there")])

    with pytest.raises(BrokerError, match=r"missing.*may not declare"):
        broker.send([job("missing")])


def test_a_missing_permission_is_named(world: RabbitWorld, rabbit_node: Node) -> None:
    world.open().send([job("a")])

    with rabbit_node.user("reader", configure="^$", write="^$", read=".*") as url:
        declaring = connect(url, namespace=world.namespace)
        with pytest.raises(AccessRefused, match="access to queue"):
            declaring.send([job("a")])
        declaring.close()
        publishing = connect(url, namespace=world.namespace, may_declare=False)
        with pytest.raises(AccessRefused, match="access to exchange"):
            publishing.send([job("a")])
        publishing.close()


def test_a_producer_needs_no_right_but_to_write_to_the_exchange(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a")])
    exchange = world.stored("dibs").replace(".", r"\.")

    with rabbit_node.user("producer", configure="^$", write=f"^{exchange}$", read="^$") as url:
        producer = connect(url, namespace=world.namespace, may_declare=False)
        producer.send([job("a")])
        producer.close()

    assert len(receive(broker.consume(["a"], limit=2), 2)) == 2


@pytest.mark.parametrize("login", ["guest:wrong@{host}/", "nobody:guest@{host}/", "guest:guest@{host}/no-such-host"])
def test_a_refused_login_is_told_at_once(rabbit_node: Node, login: str) -> None:
    broker = connect("amqp://" + login.format(host=f"127.0.0.1:{rabbit_node.port}"), handover_timeout=60.0)

    with pytest.raises(AccessRefused) as caught:
        broker.send([job("a")])
    with pytest.raises(AccessRefused):
        broker.send([job("a")])
    with pytest.raises(AccessRefused):
        broker.consume(["a"], limit=1)

    assert "wrong@" not in str(caught.value)
    broker.close()


@pytest.mark.parametrize(
    ("place", "reason"),
    [
        ("amqp://guest:secret@127.0.0.1:{closed}/", "refused"),
        ("amqp://guest:secret@no-such-host.invalid/", "can't be reached"),
        ("amqps://guest:secret@127.0.0.1:{port}/", "does not answer with TLS"),
    ],
)
def test_an_unreachable_server_is_told_with_the_reason(rabbit_node, closed_port, monkeypatch, place, reason):
    if ".invalid" in place:
        unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        monkeypatch.setattr(socket, "getaddrinfo", mock.Mock(side_effect=unknown))
    url = place.format(port=rabbit_node.port, closed=closed_port)

    with contextlib.closing(connect(url, handover_timeout=0.5)) as broker:
        until(lambda: reason in str(broker._producer().link.trouble))
        with pytest.raises(BrokerUnavailable, match=reason) as caught:
            broker.send([job("a")])
        with pytest.raises(BrokerUnavailable, match=reason):
            broker.send([job("a")])

    assert "secret" not in str(caught.value)


def test_a_limit_of_connections_is_told_and_waited_for(world: RabbitWorld, rabbit_node: Node) -> None:
    hurried, patient = world.open(handover_timeout=0.5), world.open(handover_timeout=TIMEOUT)

    with ThreadPoolExecutor(1, thread_name_prefix="sender") as pool:
        rabbit_node.eval('ok = rabbit_vhost_limit:set(<<"/">>, [{<<"max-connections">>, 0}], <<"tests">>).')
        try:
            sending = pool.submit(patient.send, [job("a")])
            until(lambda: "connection limit" in str(hurried._producer().link.trouble))
            with pytest.raises(BrokerUnavailable, match=r"connection limit \(0\) is reached"):
                hurried.send([job("a")])
            assert not sending.done()
        finally:
            rabbit_node.eval('ok = rabbit_vhost_limit:clear(<<"/">>, <<"tests">>).')
        sending.result()


def test_any_host_that_answers_will_do(world: RabbitWorld, rabbit_node: Node, closed_port: int) -> None:
    url = f"amqp://guest:guest@127.0.0.1:{closed_port},127.0.0.1:{rabbit_node.port}/"

    for _ in range(4):  # the hosts are shuffled
        broker = connect(url, namespace=world.namespace)
        broker.send([job("a")])
        broker.close()


def test_an_address_that_no_socket_can_be_made_for_is_passed_over(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """As where IPv6 is off; with too many open files it is all addresses for a while."""
    look_up, asked = socket.getaddrinfo, list[object]()
    unusable = 255, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("::1", 5672, 0, 0)  # there is no such family

    def found(*arguments: Any, **named: Any) -> list[Any]:
        asked.append(arguments)
        return [unusable, *(look_up(*arguments, **named) if len(asked) > 1 else ())]

    monkeypatch.setattr(socket, "getaddrinfo", found)

    world.open(handover_timeout=20.0).send([job("a")])

    assert "Address family not supported" in caplog.text


def test_too_large_is_told_before_anything_is_sent(world: RabbitWorld) -> None:
    broker = world.open()
    limit = broker.capabilities.body_bytes

    with pytest.raises(MessageTooLarge, match="large-one"):
        broker.send([job("a"), job("a", bytes(limit + 1), id="large-one")])
    with pytest.raises(MessageTooLarge, match="headers"):
        broker.send([job("a"), job("a", headers={"x": "y" * 70_000})])

    broker.send([job("a")])
    assert [queue.ready for queue in broker.queues()] == [1]


def test_a_lower_limit_of_the_server_is_told_and_spares_the_others(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a")])
    with rabbit_node.message_limit(1000):
        lowered = world.open()
        with pytest.raises(MessageTooLarge):
            lowered.send([job("a", bytes(2000))])
        lowered.send([job("a", bytes(500))])

    assert len(receive(broker.consume(["a"], limit=2), 2)) == 2


def test_a_full_queue_is_tried_again_until_there_is_room(world: RabbitWorld) -> None:
    declare_small(world)
    impatient, patient = world.open(), world.open(handover_timeout=TIMEOUT)
    impatient.send([job("small")])

    with short_timeout(impatient, 1.5), pytest.raises((BrokerBusy, HandoverUncertain)):
        for _ in range(10):
            impatient.send([job("small")])
    consumer = impatient.consume(["small"], limit=10)
    waiting = threading.Thread(target=patient.send, args=([job("small", b"last")],), name="patient")
    waiting.start()
    bodies: set[bytes] = set()
    while b"last" not in bodies:
        (delivery,) = receive(consumer, 1)
        bodies.add(delivery.message.body)
        consumer.settle([(delivery, Done())])

    waiting.join(TIMEOUT)
    assert not waiting.is_alive()


def test_an_alarm_blocks_producers_and_not_consumers(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a", b"before")])
    consumer = broker.consume(["a"], limit=2)
    wait_for_confirms(broker)  # a late ledger record would be blocked first

    with rabbit_node.alarm():
        with short_timeout(broker, 1.0), pytest.raises(HandoverUncertain) as caught:
            broker.send([job("a", b"first", id="first")])  # only now does the server say that it is blocked
        until(lambda: broker._producer()._alarm is not None)
        with short_timeout(broker, 1.0), pytest.raises(BrokerBusy, match="memory"):
            broker.send([job("a", b"second")])
        (delivery,) = receive(consumer, 1)
        consumer.settle([(delivery, Done())])

    assert caught.value.ids == ("first",)
    assert delivery.message.body == b"before"
    broker.send([job("a", b"third")])
    got = receive(consumer, 2)
    assert {delivery.message.body for delivery in got} == {b"first", b"third"}


def test_an_enqueue_that_is_interrupted_is_given_up(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open(handover_timeout=TIMEOUT)
    assert isinstance(broker, RabbitBroker)
    broker.send([job("a", b"before")])
    publisher = broker._producer()
    wait_for_confirms(broker)

    with rabbit_node.alarm():
        with interrupted_once(lambda: publisher._alarm is not None):
            broker.send([job("a", b"sent")])  # only now does the server say that it is blocked
        with interrupted_once(lambda: "second" in ids_of(publisher)):
            broker.send([job("a", b"not sent", id="second")])
    broker.send([job("a", b"after")])

    consumer = broker.consume(["a"], limit=4)
    assert {delivery.message.body for delivery in receive(consumer, 3)} == {b"before", b"sent", b"after"}
    assert receive_nothing(consumer)


def ids_of(publisher: RabbitProducer) -> set[str]:
    """Return what is being enqueued."""
    return {letter.id for batch in tuple(publisher._batches.values()) for letter in batch.envelopes}


@contextlib.contextmanager
def interrupted_once(condition: Callable[[], bool]) -> Iterator[None]:
    """Interrupt what is done in here as Ctrl-C does, once a condition holds."""

    def interrupt() -> None:
        until(condition)
        os.kill(os.getpid(), signal.SIGINT)

    with ThreadPoolExecutor(1, thread_name_prefix="interrupter") as pool:
        interrupting = pool.submit(interrupt)
        with pytest.raises(KeyboardInterrupt):
            yield
        interrupting.result()


def test_who_is_interrupted_while_handing_over_holds_up_no_other(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.open()
    assert isinstance(broker, RabbitBroker)

    def interrupt() -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(broker._producer()._inbox, "_tell", interrupt)
        with pytest.raises(KeyboardInterrupt):
            broker.send([job("a")])

    broker.send([job("a")])


def test_closing_ends_an_enqueue_that_waits(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open(handover_timeout=60.0)
    broker.send([job("a")])
    wait_for_confirms(broker)
    caught: list[BrokerError] = []

    def send() -> None:
        try:
            broker.send([job("a")])
        except BrokerError as error:
            caught.append(error)

    with rabbit_node.alarm():
        sending = threading.Thread(target=send, name="sender")
        sending.start()
        assert isinstance(broker, RabbitBroker)
        publisher = broker._producer()
        until(lambda: publisher._publisher and publisher._publisher.pending_count)
        broker.close()
        sending.join(TIMEOUT)

    assert isinstance(caught[0], HandoverUncertain)


def test_who_comes_when_the_connection_is_closed_does_not_wait(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    assert isinstance(broker, RabbitBroker)
    publisher = broker._producer()
    broker.close()

    with pytest.raises(DibsError, match="is closed"):
        publisher._inbox.put(batch_of([job("a")], publisher.topology.names), bool)


def test_a_delay_beyond_the_levels_is_refused(world: RabbitWorld) -> None:
    with pytest.raises(BadOption, match="777"):
        world.open().send([job("a", delay=800 * 86400.0)])


def test_the_delay_level_that_was_made_last_is_an_empty_one(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Killed within two seconds, the server comes back without what the queue had that it made last."""
    broker = world.open()

    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.batch.steps_until", lambda _: 3)
    broker.send([job("a", delay=60)])
    assert [world.exists(f"dibs.delay.{number:02}") for number in range(4)] == [True, True, True, False]
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.batch.steps_until", lambda _: 5)
    broker.send([job("a", delay=60)])
    assert world.exists("dibs.delay.03")


def test_a_delayed_job_whose_queue_is_gone_is_kept(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.batch.steps_until", lambda _: 1)
    broker = world.open()
    broker.send([job("eu.mail", delay=3.0)])  # declares the queue and the delay levels
    until(lambda: broker.queues()[0].ready == 1)
    with world.channel() as channel:
        channel.queue_delete(world.stored("eu.mail"))
    broker.send([job("eu.mail", b"kept", delay=3.0)])

    until(lambda: bool(broker.dead("dibs", limit=1)))

    (letter,) = broker.dead("dibs", limit=5)
    until(lambda: ("dibs", 1) in [(queue.name, queue.dead) for queue in broker.queues()])
    assert (letter.message.body, letter.message.queue) == (b"kept", "eu.mail")
    monkeypatch.undo()
    assert broker.replay("dibs") == 1
    (delivery,) = receive(broker.consume(["eu.mail"], limit=1), 1)
    assert delivery.message.body == b"kept"


def test_a_delayed_job_for_a_dotted_queue_misses_the_queue_named_like_its_last_word(world: RabbitWorld) -> None:
    broker = world.open(namespace="")
    last, dotted = world.namespace, f"eu.{world.namespace}"
    broker.send([job(last, delay=0.2), job(dotted, delay=0.2)])

    until(lambda: sum(queue.ready for queue in broker.queues()) >= 2)

    assert {queue.name: queue.ready for queue in broker.queues()} == {last: 1, dotted: 1}
    with world.channel() as channel:
        for name in (last, dotted, f"{last}.dead", f"{dotted}.dead"):
            channel.queue_delete(name)


def test_a_name_that_leaves_no_room_for_the_levels_is_refused(world: RabbitWorld) -> None:
    with pytest.raises(BadName, match="namespace"):
        world.open(namespace="n" * 30).send([job("q" * 180)])


@pytest.mark.parametrize("query", ["nonsense=1", "heartbeat=soon", "cacert=/x"])
def test_a_wrong_option_is_refused_before_anything_is_opened(query: str) -> None:
    with pytest.raises(BadURL):
        connect(f"amqp://guest:secret@127.0.0.1:1/?{query}")


def test_an_enqueue_leaves_no_idle_thread_that_could_crash_a_child_of_uwsgi(world, monkeypatch):
    monkeypatch.setattr("dibs.process.threads._IDLE_TIMEOUT", 3600.0)
    before = set(threading.enumerate())
    world.url = world.url.replace("127.0.0.1", "localhost")

    world.open().send([job("a")])

    until(lambda: "dibs-lookup" not in {each.name for each in set(threading.enumerate()) - before})


def test_a_forked_child_has_a_connection_of_its_own(world: RabbitWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=4)
    broker.send([job("a", b"parent")])

    child = os.fork()
    if child == 0:
        code = 1
        with contextlib.suppress(BaseException):
            try:
                consumer.receive(1)
            except DibsError:
                broker.send([job("a", b"child")])
                broker.close()
                code = 0
        os._exit(code)
    _, status = os.waitpid(child, 0)
    broker.send([job("a", b"parent again")])

    assert os.waitstatus_to_exitcode(status) == 0
    got = receive(consumer, 3)
    assert {delivery.message.body for delivery in got} == {b"parent", b"child", b"parent again"}
    consumer.settle([(delivery, Done()) for delivery in got])


def test_what_was_sent_and_never_answered_for_is_in_doubt(world, rabbit_node):
    with (
        Proxy(rabbit_node.port) as proxy,
        contextlib.closing(connect(proxy.url(), namespace=world.namespace)) as broker,
    ):
        broker.send([job("a")])

        with proxy.silence(), short_timeout(broker, 5.0), ThreadPoolExecutor(1) as pool:
            sending = pool.submit(broker.send, [job("a", id="one"), job("a", id="two")])
            until(lambda: broker._producer()._publisher.pending_count or sending.done())
            proxy.refuse()
            proxy.cut()
            error = sending.exception(TIMEOUT)

    assert isinstance(error, HandoverUncertain)
    assert error.ids == ("one", "two")


def test_a_connection_that_is_cut_again_and_again_is_told_once(
    rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    with Proxy(rabbit_node.port) as proxy, mock.patch.object(link, "_STEADY", 3600.0):
        broker = connect(proxy.url(), namespace=new_id())
        broker.send([job("a")])
        for _ in range(5):
            until(lambda: proxy.connections > 0)
            proxy.cut()
        broker.send([job("a")])
        broker.close()

    assert [record.levelname for record in caplog.records if record.name == "dibs.rabbitmq"] == ["WARNING"]


def test_closing_takes_seconds_where_packets_vanish(rabbit_node: Node, caplog: pytest.LogCaptureFixture) -> None:
    others = set(threading.enumerate())
    with Proxy(rabbit_node.port) as proxy, mock.patch.object(login, "_CONNECT_TIMEOUT", 3600.0):
        established = connect(proxy.url(), namespace=new_id())
        established.send([job("a")])
        wait_for_confirms(established)
        with proxy.silence():
            connecting = connect(proxy.url(), handover_timeout=0.5)
            with pytest.raises(BrokerUnavailable):
                connecting.send([job("a")])

            for broker in (established, connecting):
                broker.close()

            assert "dibs-rabbitmq-publisher" not in {thread.name for thread in set(threading.enumerate()) - others}
    assert not caplog.records


def test_an_outcome_that_is_too_large_for_the_server_holds_up_no_other(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    broker = world.open()
    broker.send([job("a", bytes(2000), id="large"), job("a", b"{}", id="small")])
    consumer = broker.consume(["a"], limit=3)
    held = {delivery.message.id: delivery for delivery in receive(consumer, 2)}

    with rabbit_node.message_limit(1000):
        renewed = world.open()  # the limit is that of channels opened after it was set
        assert isinstance(renewed, RabbitBroker)
        assert isinstance(consumer, RabbitConsumer)
        consumer._receiver.settlement.republisher._producer = renewed._producer
        consumer.settle([(held["large"], RetryIn(0.0, held["large"].message))])
        until(lambda: "can't be stored" in caplog.text)
        consumer.settle([(held["small"], RetryIn(0.0, held["small"].message))])
        (small,) = receive(consumer, 1)
        consumer.settle([(small, Dead("failed", "boom"))])
        until(lambda: len(broker.dead("a", limit=2)) == 1)
        consumer.close()  # does not wait for what is refused for good

    (large,) = receive_exactly(broker.consume(["a"], limit=2), 1)
    assert large.message.id == "large"
    assert caplog.text.count("can't be stored") < 4


def test_a_dead_letter_without_a_place_holds_up_no_other_outcome(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    world.open().send([job("a", id="dead"), job("a", id="retried")])
    with rabbit_node.user("worker", configure=".*", write=".*", read=".*") as url:
        broker = connect(url, namespace=world.namespace)
        consumer = broker.consume(["a"], limit=2)
        held = {delivery.message.id: delivery for delivery in receive(consumer, 2)}
        with world.channel() as channel:
            channel.queue_delete(world.stored("a.dead"))
        rabbit_node._call_users("set_permissions", "worker", "/", r"^(?!.*\.a\.dead$)", ".*", ".*")

        consumer.settle([(held["dead"], Dead("failed", "boom"))])
        until(lambda: "can't be stored" in caplog.text)
        consumer.settle([(held["retried"], RetryIn(0.0, held["retried"].message))])
        (retried,) = receive(consumer, 1)
        consumer.settle([(retried, Done())])
        rabbit_node._call_users("set_permissions", "worker", "/", ".*", ".*", ".*")
        until(lambda: [queue.dead for queue in broker.queues()] == [1])
        broker.close()

    assert retried.message.id == "retried"
    assert "a.dead" in caplog.text
    assert caplog.text.count("can't be stored") < 4


def test_who_gives_up_connecting_as_it_succeeds_leaves_no_connection_open(
    rabbit_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    made: list[connection.AmqpConnection] = []

    class Noted(connection.AmqpConnection):
        def __init__(self, *arguments: Any, **named: Any) -> None:
            super().__init__(*arguments, **named)
            made.append(self)

    monkeypatch.setattr(connection, "AmqpConnection", Noted)

    async def give_up() -> None:
        parameters = login.parameters(parse(rabbit_node.url), "publisher")[0]
        connecting = asyncio.create_task(connection.connect(parameters, lambda _: None))
        while not (made and made[0].is_open):
            await asyncio.sleep(0)
        connecting.cancel()
        await asyncio.wait([connecting])
        assert connecting.cancelled()
        assert made[0].is_closed  # now: who gave up ends the loop, and the socket would be left to the collector

    asyncio.run(give_up())


def test_under_gevent_who_needs_a_second_loop_is_told_to_use_threads(
    monkeypatch: pytest.MonkeyPatch, closed_port: int
) -> None:
    monkeypatch.setattr("dibs.brokers.rabbitmq.amqp.link.has_green_threads", lambda: True)
    broker = connect(f"amqp://127.0.0.1:{closed_port}/", handover_timeout=0.1)

    async def ask() -> None:
        broker.ledger.job("1")  # where a loop runs, as all do there once something was enqueued

    with contextlib.closing(broker), pytest.raises(UsageError, match="gthread"):
        asyncio.run(ask())
