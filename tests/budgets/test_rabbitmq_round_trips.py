"""What a first enqueue and a read cost on RabbitMQ, in round trips and requests."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from pika.connection import Connection

from dibs import Dibs
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.ledger import reader
from dibs.model.message import now_ms
from tests.conformance.asking import snapshot
from tests.support.proxy import Proxy
from tests.support.rabbit_releases import RELEASE
from tests.support.rabbitmq.entries import enqueued
from tests.support.rabbitmq.ledgers import named, open_at, write
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_rabbitmq import RabbitWorld

_READERS = 20
#: Requests that are sent together must reach the proxy before the first answer returns.
_LATENCY = 0.005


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


def test_answers_that_a_read_of_an_unfinished_job_waits_for(world, monkeypatch):
    world.open().consume(["a"], limit=1).show(snapshot("host:1"))
    broker, job = world.open(), enqueued(now_ms())
    until(lambda: named(broker) == ["host:1"])
    write(world, [job])
    for _ in range(3):
        broker.ledger.job(job.id)
    links, waits = (broker.ledger._follower()._link, broker.ledger._replies()._link), []

    def note(name, wait):
        def noted(*given, **options):
            if any(link._loop.is_current for link in links):
                waits.append(name)
            return wait(*given, **options)

        return noted

    for name in ("open", "call", "close"):
        monkeypatch.setattr(Channel, name, note(name, getattr(Channel, name)))

    broker.ledger.job(job.id)

    # A call for the end of each stream, a channel for the ping, and a channel and a call for the number of workers.
    assert Counter(waits) == {"open": 2, "call": 3}


@pytest.mark.parametrize(
    ("options", "delay", "most"),
    [({}, 0, 18), ({"unique": "key"}, 0, 26), ({}, 600, 47)],
    ids=["plain", "unique", "delayed"],
)
def test_round_trips_of_a_first_enqueue(world, proxy, options, delay, most):
    world.open().queues(["default"])  # so that the world deletes the queue
    if delay and (4, 0) <= RELEASE.version[:2] < (4, 3):
        most += 14  # each delay level has a second queue
    proxy.latency = _LATENCY

    def count():
        before = proxy.round_trips
        with closing(Dibs(proxy.url(), namespace=world.namespace)) as app:
            app.task(name="work", **options)(lambda key: key).using(delay=delay).enqueue(1)
            return proxy.round_trips - before

    count()  # creates the queues

    # The budget includes opening the ledger's channel, which overlaps the confirm. A stall can only add to the count.
    assert any(count() <= most for _ in range(5)), count()
