"""A scan of dead letters ends, and misses none, while more jobs die."""

import threading
from contextlib import closing, contextmanager
from itertools import count

import pika
import pytest

from dibs.brokers.rabbitmq.admin import dead_scan
from dibs.brokers.rabbitmq.admin.browser import Browser
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.model.selection import Selection
from tests.support.rabbitmq.letters import lay, open_empty, seen
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


def add(world, channel, job_id, priority=None):
    properties = pika.BasicProperties(message_id=job_id, delivery_mode=2, priority=priority)
    channel.basic_publish("", world.stored("a.dead"), b"x", properties)


@contextmanager
def dying(world):
    """Add a letter every few milliseconds. Yield the list of their ids."""
    ids, stop = [], threading.Event()

    def run():
        with world.channel() as channel:
            channel.confirm_delivery()
            while not stop.wait(0.005):
                add(world, channel, job_id := f"new-{len(ids):05}")
                ids.append(job_id)

    thread = threading.Thread(target=run, name="dying")
    thread.start()
    try:
        until(lambda: bool(ids))
        yield ids
    finally:
        stop.set()
        thread.join(TIMEOUT)


def old(ids):
    return [job_id for job_id in ids if not job_id.startswith("new")]


def test_a_scan_ends_although_letters_arrive_after_every_batch(world):
    broker = open_empty(world)
    ids = lay(world, 150)
    found, numbers = [], count()

    with (
        world.channel() as channel,
        dead_scan.DeadScan("a", broker._names, broker._address, deletes=False, may_declare=True, timeout=30) as scan,
    ):
        channel.confirm_delivery()
        for number, batch in enumerate(scan.batches()):
            assert number < 20
            found += [received.message.id for _, received in batch]
            for _ in range(20):
                add(world, channel, f"new-{next(numbers)}")

    assert found[:150] == old(seen(broker)) == ids


def test_letters_are_listed_replayed_and_dropped_while_jobs_die(world):
    broker = open_empty(world)
    ids = lay(world, 3300)

    with dying(world) as new:
        for _ in range(3):
            before = set(new)
            found = seen(broker)
            assert old(found) == ids
            assert before <= set(found)
        assert len(broker.dead("a", limit=5)) == 5
        assert old(seen(broker)) == ids
        assert broker.replay("a", Selection(reason="failed")) == 1650
        assert broker.drop("a", Selection(reason="crashed")) == 1650

    assert sorted(seen(broker)) == new


def test_a_letter_that_arrives_during_a_scan_stays_the_last(world):
    broker = open_empty(world)
    ids = lay(world, 3)

    with closing(broker.each_dead("a")) as letters, world.channel() as channel:
        next(letters)
        channel.confirm_delivery()
        add(world, channel, "new")

    assert seen(broker) == [*ids, "new"]


def test_letters_that_another_client_requeues_push_none_out_of_a_scan(world):
    broker = open_empty(world)
    ids = lay(world, 400)

    with dying(world), world.channel() as other:
        for _ in range(150):
            other.basic_get(world.stored("a.dead"))
        letters = broker.each_dead("a")
        found = [next(letters).message.id]
        other.basic_nack(0, multiple=True)
        until(lambda: other.queue_declare(world.stored("a.dead"), passive=True).method.message_count > 300)
        found += [letter.message.id for letter in letters]

    assert sorted(old(found)) == ids


@pytest.mark.parametrize("wrong", [[0], [7, 0, 0, 0, 0], [7, 7], [100_000]], ids=str)
def test_a_wrong_count_costs_no_letter_and_no_order(world, monkeypatch, wrong):
    broker = open_empty(world)
    ids = lay(world, 3300)
    answers, real = list(wrong), Channel.count

    async def miscount(channel, queue):
        return answers.pop(0) if answers else await real(channel, queue)

    with dying(world):
        monkeypatch.setattr(Channel, "count", miscount)
        found = seen(broker)

    assert old(found) == old(seen(broker)) == ids


def test_new_letters_of_a_higher_priority_push_none_out_of_a_scan(world, monkeypatch):
    broker = open_empty(world)
    ids = lay(world, 3)
    numbers, real = count(), Browser.subscribe

    with world.channel() as channel:
        channel.confirm_delivery()

        async def overtaken(browser, *arguments):
            for _ in range(30):
                add(world, channel, f"new-{next(numbers)}", priority=9)
            await real(browser, *arguments)

        monkeypatch.setattr(Browser, "subscribe", overtaken)
        found = seen(broker)

    assert old(found) == ids


def test_a_scan_that_never_empties_the_queue_ends(world, monkeypatch):
    broker = open_empty(world)
    ids = lay(world, 3)
    numbers, real = count(), Browser.subscribe
    monkeypatch.setattr(dead_scan, "_ROUNDS", 3)

    with world.channel() as channel:
        channel.confirm_delivery()

        async def outrun(browser, *arguments):
            assert browser.consumers < 20
            for _ in range(100):
                add(world, channel, f"new-{next(numbers)}")
            await real(browser, *arguments)

        monkeypatch.setattr(Browser, "subscribe", outrun)
        found = seen(broker)

    assert found[:3] == ids
