"""A channel that stops confirming on a live connection, as after a cluster has lost and regained its majority."""

from contextlib import closing, contextmanager, suppress
from unittest import mock

import pytest
from msgspec.structs import replace

from dibs import BrokerError, RetryIn
from dibs.brokers.rabbitmq.amqp.publisher import ConfirmWatchdog
from dibs.model.backoff import Backoff
from tests.conformance.asking import status
from tests.support.rabbitmq.ledgers import wait_for_confirms
from tests.support.rabbitmq.timeouts import short_timeout
from tests.support.waiting import TIMEOUT, job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def broker(rabbit_node):
    """A broker whose two confirm channels are open and idle."""
    with closing(RabbitWorld(rabbit_node)) as world:
        made = world.open(handover_timeout=TIMEOUT)
        made.send([job("a", id="first")])
        wait_for_confirms(made)
        yield made


def watch_closely(part, seconds=0.5):
    """Shorten the watchdog's timeout."""
    part._watchdog = ConfirmWatchdog(part._on_silent, Backoff(first=seconds, limit=10.0, jitter=False))


@contextmanager
def silenced(node, part):
    """Suspend the server's process for the confirm channel of a producer or a ledger writer."""
    wanted = f"[{{number, {part._publisher.channel.raw.channel_number}}}, {{confirm, true}}]"
    found = f"[P || P <- rabbit_channel:list_local(), (catch rabbit_channel:info(P, [number, confirm])) == {wanted}]"
    node.eval(f"Found = [_ | _] = {found}, persistent_term:put(silenced, Found), [sys:suspend(P) || P <- Found].")
    try:
        yield
    finally:
        node.eval("[catch sys:resume(P, 1000) || P <- persistent_term:get(silenced)], ok.")


@pytest.mark.parametrize("count", [1, 3000], ids=["one", "so many that the server stops reading"])
def test_an_enqueue_outlasts_a_silent_channel(broker, rabbit_node, caplog, count):
    producer = broker._producer()
    watch_closely(producer)

    with silenced(rabbit_node, producer):
        broker.send([job("b") for _ in range(count)])

        assert len(receive(broker.consume(["b"], limit=count), count)) == count
    assert "The server stopped confirming messages" in caplog.text


def test_callers_that_give_up_early_do_not_hide_a_silent_channel(broker, rabbit_node):
    producer = broker._producer()
    watch_closely(producer, 2.0)

    def is_stored():
        with short_timeout(broker, 1.0), suppress(BrokerError):
            broker.send([job("a")])
            return True
        return False

    with silenced(rabbit_node, producer):
        assert not is_stored()
        until(is_stored)


def test_a_retry_outlasts_a_silent_channel(broker, rabbit_node):
    producer, consumer = broker._producer(), broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)
    watch_closely(producer)

    with silenced(rabbit_node, producer):
        consumer.settle([(delivery, RetryIn(0.0, replace(delivery.message, attempt=2)))])

        assert [(each.message.id, each.message.attempt) for each in receive(consumer, 1)] == [("first", 2)]


def test_the_ledger_outlasts_a_silent_channel(broker, rabbit_node):
    writer = broker._producer().ledger_writer
    watch_closely(writer)

    with silenced(rabbit_node, writer):
        broker.send([job("a", id="second")])

        until(lambda: status(broker, "second") == "ready")


def send_until(broker, is_blocked):
    """Publish until the condition holds: the server reports an alarm only to a connection that publishes."""

    def attempt():
        with short_timeout(broker, 0.5), suppress(BrokerError):
            broker.send([job("a")])
        return is_blocked()

    until(attempt)


def test_an_alarm_is_not_a_silent_channel(broker, rabbit_node):
    producer = broker._producer()

    async def report_silence(connection):
        with mock.patch.object(connection, "abort") as abort:  # a real abort shows only in a later turn of the loop
            producer._on_silent(producer._publisher)
            producer._reconnect(producer._publisher)
        return connection.is_open and not abort.called, producer._is_stale

    with rabbit_node.alarm():
        send_until(broker, lambda: producer._alarm is not None)

        assert producer.link.run(report_silence, TIMEOUT, "testing") == (True, False)


def test_an_alarm_does_not_make_the_ledger_replace_its_channel(broker, rabbit_node):
    producer = broker._producer()
    writer = producer.ledger_writer

    async def keeps_channel(_):
        publisher = writer._publisher
        writer._on_silent(publisher)
        return publisher is not None and writer._publisher is publisher

    with rabbit_node.alarm():
        send_until(broker, lambda: writer._is_blocked)

        assert producer.link.run(keeps_channel, TIMEOUT, "testing")
