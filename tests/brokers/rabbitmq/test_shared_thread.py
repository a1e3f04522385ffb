"""A consumer runs on the publisher's thread. Neither stalls or ends the other."""

import asyncio
import threading

import pytest

from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.errors import DibsError
from dibs.outcome import Done, RetryIn
from tests.support.waiting import TIMEOUT, job, receive, until

pytestmark = pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)


@pytest.fixture
def broker(world):
    opened = world.open()
    opened.send([job("a") for _ in range(3)])
    return opened


def finish(consumer):
    (delivery,) = receive(consumer, 1, limit=1)
    consumer.settle([(delivery, Done(b"1"))])
    until(lambda: delivery.receipt.session is None)
    return delivery.message.id


def test_an_outcome_wakes_no_thread_but_the_consumers(broker, monkeypatch):
    consumer, loop = broker.consume(["a"], limit=1), broker._producer().link._loop
    finish(consumer)
    wake, wakers = loop._write_to_self, set()
    monkeypatch.setattr(loop, "_write_to_self", lambda: wakers.add(threading.current_thread()) or wake())

    finish(consumer)

    assert consumer._receiver.link._loop is loop
    assert wakers == {threading.current_thread()}


def test_closing_a_consumer_ends_its_tasks_timers_and_callbacks_and_no_others(broker):
    consumer, other = broker.consume(["a"], limit=1), broker.consume(["a"], limit=1)
    link, publisher, called = consumer._receiver.link, broker._producer().link, []

    async def begin(_):
        timer = asyncio.get_running_loop().call_later(3600, called.append, "timer")
        callback = threadsafe_callback(called.append, "callback")
        return asyncio.create_task(asyncio.sleep(3600)), publisher.spawn(asyncio.sleep(3600)), timer, callback

    own, foreign, timer, callback = link.run(begin, TIMEOUT, "testing")
    connection = link._connection

    consumer.close()

    publisher.post(timer._run)
    callback()
    finish(other)
    assert (own.cancelled(), foreign.done(), called) == (True, False, [])
    assert (connection.is_closed, link.is_alive) == (True, False)
    with pytest.raises(DibsError, match="closed"):
        link.post(bool)


def test_a_consumer_outlives_the_publisher_whose_thread_it_uses(broker):
    consumer, publisher = broker.consume(["a"], limit=1), broker._producer().link

    publisher.post(publisher._begin_close, TIMEOUT)
    until(lambda: not publisher.is_alive)

    finished = finish(consumer)
    until(lambda: broker.ledger.endings([finished]))
    consumer.close()
    until(lambda: not publisher._loop.is_alive)


def test_a_blocked_publisher_stalls_no_acknowledgement_or_heartbeat(world, rabbit_node, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.amqp.login.HEARTBEAT", 6)
    broker = world.open()
    broker.send([job("a"), job("a"), job("a")])
    consumer = broker.consume(["a"], limit=2)
    (retried,) = receive(consumer, 1, limit=1)
    consuming = consumer._receiver.link._connection

    with rabbit_node.alarm():
        consumer.settle([(retried, RetryIn(0, retried.message))])
        until(lambda: broker._producer()._alarm)
        finish(consumer)
        finish(consumer)
        beats = consuming._heartbeat_checker._heartbeat_frames_sent
        until(lambda: consuming._heartbeat_checker._heartbeat_frames_sent > beats)

        assert consuming.is_open
