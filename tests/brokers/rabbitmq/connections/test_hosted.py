"""A server with a hosted plan's limits: on consumers per channel, on message size, and on queues and channels."""

import asyncio
import logging
from contextlib import closing

import msgspec
import pytest
from pika.channel import Channel as PikaChannel

from dibs.brokers import connect
from dibs.brokers.rabbitmq.admin.move_reader import MoveReader
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Cancel, Dropped, Noted, Settled
from dibs.brokers.rabbitmq.ledger.fitting import fit_entries
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.errors import BrokerBusy, BrokerUnavailable, MessageTooLarge
from dibs.ledger.snapshot import Running
from dibs.model.message import new_id
from dibs.outcome import Dead, Done, RetryIn
from tests.conformance.asking import life, snapshot
from tests.support.rabbit_releases import RELEASE
from tests.support.rabbitmq.timeouts import hurry, relax
from tests.support.waiting import TIMEOUT, job, receive, receive_exactly, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases

#: The defaults of Amazon MQ.
SIZE, CONSUMERS = 524_288, 10


@pytest.fixture
def world(rabbit_node):
    with (
        rabbit_node.message_limit(SIZE),
        rabbit_node.consumer_limit(CONSUMERS),
        closing(RabbitWorld(rabbit_node)) as world,
    ):
        yield world


@pytest.fixture
def crowds(monkeypatch, rabbit_node):
    """After each `basic.consume`, the most consumers that the server has on a channel. Older servers allow any."""
    counted, consume = [], PikaChannel.basic_consume
    most = "lists:max([0 | [N || [{_, N}] <- rabbit_channel:info_all([consumer_count])]])."

    def counting(channel, *arguments, callback=None, **options):
        def on_consuming(frame):
            counted.append(int(rabbit_node.eval(most)))
            callback(frame)

        return consume(channel, *arguments, callback=callback and on_consuming, **options)

    monkeypatch.setattr(PikaChannel, "basic_consume", counting)
    return counted


def take_one_by_one(consumer, count):
    """Free one slot at a time, as long jobs do."""
    return [delivery for _ in range(count) for delivery in receive(consumer, 1)]


def test_slots_that_fall_free_one_by_one_need_at_most_ten_consumers(world, crowds, caplog):
    broker = world.open()
    broker.send(sent := [job("a") for _ in range(25)])
    consumer = broker.consume(["a"], limit=30)

    held = take_one_by_one(consumer, 25)

    assert max(crowds) == CONSUMERS
    assert [(delivery.message.id, delivery.returns) for delivery in held] == [(each.id, 0) for each in sent]
    assert (consumer.lost(), caplog.text) == ((), "")


def test_a_lower_limit_on_consumers_costs_one_connection_and_repeats_no_job(world, rabbit_node, caplog):
    with rabbit_node.consumer_limit(3):
        broker = world.open()
        broker.send(sent := [job("a") for _ in range(8)])
        consumer = broker.consume(["a"], limit=30)

        held = take_one_by_one(consumer, 8)

        assert {delivery.message.id for delivery in held} == {each.id for each in sent}
        assert caplog.text.count("consumers per channel") == (RELEASE.version >= (3, 13))
        assert receive_nothing(consumer)


def test_long_jobs_of_eleven_queues_are_renewed_with_at_most_ten_consumers(world, crowds, caplog):
    caplog.set_level(logging.INFO)
    broker, queues = world.open(), list("abcdefghijk")
    broker.send(sent := [job(queue) for queue in queues])
    consumer = broker.consume(queues, limit=11)
    receive(consumer, 11)

    hurry(consumer, 2.0)
    until(lambda: all(each.id in caplog.text for each in sent))
    relax(consumer)

    assert max(crowds) <= CONSUMERS
    assert consumer.lost() == ()


def test_a_move_that_leaves_many_jobs_reads_all_with_at_most_ten_consumers(world, crowds, monkeypatch):
    broker = world.open()
    broker.send([job("a") for _ in range(40)])
    monkeypatch.setattr("dibs.brokers.rabbitmq.admin.move_reader._FIRST_AHEAD", 1)

    async def read(connection):
        reader = await MoveReader.open(connection, world.stored("a"))
        for _ in range(12):
            await reader._widen(1)
        taken = []
        while (batch := await reader.take()) or not reader.is_over:
            taken += batch
            await asyncio.sleep(0)
        await reader.close()
        return len(taken)

    assert broker._producer().link.run(read, TIMEOUT, "reading") == 40
    assert max(crowds) == CONSUMERS


def test_a_job_of_the_largest_size_is_retried_dies_and_is_replayed_with_a_long_error(world):
    broker, error = world.open(), "e" * 8000
    broker.send([sent := job("a", bytes(SIZE), headers={"h": "x" * 60_000})])
    consumer = broker.consume(["a"], limit=1)

    (first,) = receive(consumer, 1)
    consumer.settle([(first, RetryIn(0.2, msgspec.structs.replace(first.message, attempt=2, error=error)))])
    (second,) = receive(consumer, 1)
    consumer.settle([(second, Dead("failed", error))])
    until(lambda: [letter.error for letter in broker.dead("a", limit=2)] == [error])
    broker.replay("a")

    assert [delivery.message.body for delivery in receive(consumer, 1)] == [sent.body]


def test_a_job_above_the_limit_is_refused_before_its_batch_is_published(world):
    broker = world.open()

    with pytest.raises(MessageTooLarge, match=f"large has {SIZE + 1} bytes.* at most {SIZE}"):
        broker.send([*(job("a") for _ in range(50)), job("a", bytes(SIZE + 1), id="large")])
    broker.send([job("a", id="next")])

    assert [each.message.id for each in receive_exactly(broker.consume(["a"], limit=9), 1)] == ["next"]


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_result_above_the_limit_makes_a_dead_letter(world, caplog, is_awaited):
    broker = world.open()
    broker.ledger.workers()  # opens the reply queue
    broker.send(sent := [job("a"), job("a")])
    endings = [broker.ledger.watch(each.id, is_ours=True) for each in sent if is_awaited]
    consumer = world.open().consume(["a"], limit=2)
    large, fitting = receive(consumer, 2)

    consumer.settle([(large, Done(b"1" * 600_000)), (fitting, Done(b"2" * 500_000))])

    told = [each.result(TIMEOUT) for each in endings] or [
        life(broker, each.id, lambda info: info.status in ("done", "dead")) for each in sent
    ]
    assert [(each.status, len(each.result or b"")) for each in told] == [("dead", 0), ("done", 500_000)]
    assert "600000 bytes exceed the server's max_message_size" in told[0].error
    assert told[0].error in caplog.text


def test_a_cancel_and_a_record_of_many_ids_are_split(world):
    broker, ids = world.open(), [new_id() for _ in range(20_000)]

    broker.cancel(ids)
    broker._record(Dropped(ids, "a", 1))
    until(lambda: len(world.recorded()) == 2)

    until(lambda: recorded_ids(world, "dibs.control", Cancel) == ids)
    until(lambda: recorded_ids(world, "dibs.ledger", Dropped) == ids)


def recorded_ids(world, stream, kind):
    return [each for entry in world.recorded(stream) if isinstance(entry, kind) for each in entry.ids]


def test_a_worker_whose_report_is_above_the_limit_lists_fewer_jobs(world):
    broker, shown = world.open(), snapshot("host:7")
    running = [Running(id="j" * 200, task="t", queue="a", attempt=1, since=1)] * 100
    executor = msgspec.structs.replace(shown.executors[0], running=running, held=100)
    broker.consume(["a"], limit=1).show(msgspec.structs.replace(shown, executors=[executor] * 30))

    until(broker.ledger.workers)

    (worker,) = broker.ledger.workers()
    assert {(len(each.running), each.held) for each in worker.executors} == {(50, 100)}


def test_entries_lose_only_what_they_must():
    log = [f"{number:099}" for number in range(100)]
    ended = Settled("j", "a", "t", 1, "done", 2, "w", 1, 0, 0, False, result=b"1" * 100, log=log)

    bodies = fit_entries(entries.encode([ended, Noted("j", 1, b"{}", log), Noted("k" * 5000, 1, None, None)]), 3000)

    (first,), (second,) = map(entries.decode, bodies)
    assert (first.result, first.log[-1], second.progress, second.log[-1]) == (ended.result, log[-1], b"{}", log[-1])
    assert max(map(len, bodies)) <= 3000


@pytest.mark.parametrize(("queues", "delay"), [(0, None), (4, 60)])
def test_a_queue_limit_is_named(rabbit_node, caplog, queues, delay):
    with (
        rabbit_node.virtual_host({"max-queues": queues}) as url,
        closing(connect(url, handover_timeout=TIMEOUT)) as broker,
    ):
        batches = []
        producer = broker._producer()
        producer.publish = lambda batch, _: (batches.append(batch), producer.submit(batch, bool))

        broker.send([job("a", delay=delay)])
        until(lambda: batches[0].trouble or batches[0].error)

        assert isinstance(batches[0].trouble, BrokerUnavailable)
        assert "Raise the server's queue limit" in str(batches[0].failure("", 1, None))
        assert "different arguments" not in caplog.text


def test_a_retry_that_a_queue_limit_holds_back_is_logged(rabbit_node, caplog, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.consumer.retry_publisher._FIRST_REPORT", 0.05)
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.consumer.retry_publisher._NEXT_REPORT", 3600.0)
    recover = RabbitProducer._recover

    async def recover_after_the_first_report(*arguments):
        while "does not confirm an outcome" not in caplog.text:
            await asyncio.sleep(0.01)
        await recover(*arguments)

    with (
        rabbit_node.virtual_host({"max-queues": 8}) as url,
        closing(connect(url, handover_timeout=TIMEOUT)) as broker,
    ):
        broker.send([sent := job("a")])
        consumer = broker.consume(["a"], limit=1)
        (first,) = receive(consumer, 1)
        monkeypatch.setattr(RabbitProducer, "_recover", recover_after_the_first_report)

        consumer.settle([(first, RetryIn(1.0, first.message))])
        until(lambda: "Raise the server's queue limit" in caplog.text)

        assert f"cannot be stored; trying again. jobs=1 job={sent.id}" in caplog.text
        rabbit_node.ctl("clear_vhost_limits", "-p", url.rpartition("/")[2])
        assert [delivery.message.id for delivery in receive(consumer, 1)] == [sent.id]
        reports = [message for message in caplog.messages if "cannot be stored" in message]
        assert len(reports) == len(set(reports))


def test_the_documented_connections_suffice_for_a_worker_and_a_producer(rabbit_node, caplog):
    with (
        rabbit_node.virtual_host({"max-connections": 2 + 3}) as url,
        closing(connect(url)) as worker,
        closing(connect(url)) as producer,
    ):
        consumer = worker.consume(["a"], limit=1)
        producer.send([sent := job("a")])
        ending = producer.ledger.watch(sent.id, is_ours=True)
        consumer.settle([(delivery, Done(b"1")) for delivery in receive(consumer, 1)])

        assert ending.result(TIMEOUT).result == life(producer, sent.id, lambda info: info.result).result == b"1"
        assert caplog.text == ""
        with closing(connect(url)) as another:
            another._producer()
            until(lambda: "connection limit (5) is reached" in caplog.text)


def test_a_channel_limit_is_named(rabbit_node):
    with rabbit_node.user("few", configure=".*", write=".*", read=".*") as url:
        rabbit_node.ctl("set_user_limits", "few", '{"max-channels": 0}')

        with closing(connect(url)) as broker, pytest.raises(BrokerUnavailable, match="server's channel limit"):
            broker.queues(["a"])


def test_the_storage_check_fails_during_an_alarm_and_stores_nothing(world, rabbit_node, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.broker._STORAGE_TIMEOUT", TIMEOUT)
    broker = world.open()
    broker.check_storage()  # without the exchange
    consumer = broker.consume(["a"], limit=1)
    broker.check_storage()

    with rabbit_node.alarm():
        for _ in range(2):
            with pytest.raises(BrokerBusy, match="low on memory"):
                broker.check_storage()
    until(lambda: broker._producer()._alarm is None)

    broker.check_storage()
    assert receive_nothing(consumer)
