"""What a first enqueue and a read cost on RabbitMQ, in round trips and requests."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from pika.connection import Connection

from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.ledger import reader
from dibs.model.message import now_ms
from tests.support.proxy import Proxy
from tests.support.rabbitmq.entries import enqueued
from tests.support.rabbitmq.ledgers import open_at, write
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_rabbitmq import RabbitWorld

_READERS = 20


@pytest.fixture
def proxy(rabbit_node):
    with Proxy(rabbit_node.port) as proxy:
        yield proxy


@pytest.fixture
def world(rabbit_node, proxy):
    """Depends on the proxy, so that its brokers close first."""
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


@pytest.fixture
def sent(monkeypatch):
    """The name of each AMQP method that pika sends."""
    names, send = [], Connection._send_method
    monkeypatch.setattr(Connection, "_send_method", lambda *given: names.append(given[2].NAME) or send(*given))
    return names


def call_together(proxy, call):
    """Let all readers reach the I/O thread before the server answers the first. Return their results."""
    begun, begin = [], AmqpLink.begin

    def counted(link, work):
        future = begin(link, work)
        link.post(link.post, begun.append, work)  # a task takes its first step one turn after it was submitted
        return future

    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(_READERS) as pool:
        patch.setattr(AmqpLink, "begin", counted)
        with proxy.silence():
            calls = [pool.submit(call) for _ in range(_READERS)]
            until(lambda: len(begun) == _READERS)
        return [each.result(TIMEOUT) for each in calls]


@pytest.mark.parametrize("writes_index", [True, False])
def test_concurrent_reads_of_the_ledger_share_a_request(world, proxy, sent, monkeypatch, writes_index):
    monkeypatch.setattr(reader, "_IDLE_AFTER", 3600)
    if not writes_index:
        open_at(world, proxy.url()).ledger.refresh()
    ledger = open_at(world, proxy.url()).ledger
    for _ in range(3):
        ledger.refresh()
    sent.clear()

    call_together(proxy, ledger.refresh)

    assert sent == ["Basic.Qos"] * 2  # the first reader's, and one for those that began after it


def test_concurrent_reads_of_cancel_requests_share_a_request(world, proxy, sent):
    broker, job = open_at(world, proxy.url()), enqueued(now_ms())
    broker.ledger.refresh()
    write(world, [job])
    broker.cancel([job.id])
    found = [broker.ledger.job(job.id)]
    sent.clear()

    answers = call_together(proxy, lambda: broker.ledger.awaiting_cancel(found))

    assert answers == [{job.id}] * _READERS
    assert sent.count("Basic.Qos") == 2
