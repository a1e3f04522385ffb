"""The queue that keeps a running job's checkpoints through the death of its worker."""

import asyncio
import threading
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import Cancelled, Dead, Dibs, Done, Released, RetryIn
from dibs.brokers import connect
from dibs.brokers.contract import Queue, are_drained
from dibs.brokers.rabbitmq.ledger.entries import Noted
from dibs.brokers.rabbitmq.queues.consumer import checkpoints
from dibs.brokers.rabbitmq.queues.consumer.checkpoint_queues import CheckpointQueues, queue_of
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.keys import Keys, with_keys
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from tests.brokers.rabbitmq.checkpointing import KINDS, WARNING, kill, new_job, start, store, take, until_written
from tests.conformance.asking import a_run, life, see_cancelled
from tests.conformance.deploying import ONE, SKIP, LongJobs
from tests.conformance.saving import hand_over, save, saved, values
from tests.support.rabbitmq.checkpoint_queues import queues
from tests.support.rabbitmq.timeouts import hurry, relax
from tests.support.waiting import job, receive, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld, break_channel


@pytest.fixture
def world(rabbit_node, monkeypatch):
    monkeypatch.setattr(checkpoints, "FIRST_WRITE", 0.0)
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


def has_queue(world, published):
    return world.exists(queue_of(published, Names("")))


@pytest.mark.releases
@pytest.mark.parametrize("kind", ["plain", "unique"])
def test_a_job_continues_after_two_kills_without_a_save_between_them_and_leaves_no_queue(world, kind):
    broker, first, published = start(world, kind)
    store(first, store(first, published, last=1), last=2)
    kill(first)
    second, again = take(broker)
    assert values(again.message) == {"last": 2}
    kill(second)

    third, again = take(broker)

    assert values(again.message) == {"last": 2}
    assert has_queue(world, published.message)
    third.settle([(again, Done())])
    third.close()
    until(lambda: not has_queue(world, published.message))


def test_classic_queues_without_a_ledger_keep_the_values_too(world):
    world.url += "?ledger=off"
    broker = world.open()
    world.url = world.url.removesuffix("?ledger=off")
    broker.declare([Queue(name="a", type="classic")])
    broker.send([new_job()])
    consumer, delivery = take(broker)
    store(consumer, delivery, last=1)
    kill(consumer)

    consumer, again = take(broker)
    assert values(again.message) == {"last": 1}
    hand_over(consumer, saved(again, last=2))

    assert values(receive(consumer, 1)[0].message) == {"last": 2}


def test_the_value_that_waits_for_the_first_write_is_written_without_another_note(world, monkeypatch):
    monkeypatch.setattr(checkpoints, "FIRST_WRITE", 1.0)
    broker, consumer, delivery = start(world)

    until_written(consumer, save(consumer, save(consumer, delivery, last=1), last=2))

    kill(consumer)
    assert values(take(broker)[1].message) == {"last": 2}


def test_a_short_job_declares_and_reads_nothing(world, monkeypatch):
    monkeypatch.setattr(checkpoints, "FIRST_WRITE", 3600.0)
    monkeypatch.setattr(CheckpointQueues, "_channel", lambda *_: requests.append(1))
    requests = []
    _, consumer, delivery = start(world)

    consumer.settle([(save(consumer, delivery, last=1), Done())])
    consumer.close()

    assert not requests


@pytest.mark.parametrize("kind", ["plain", "limited"])
@pytest.mark.parametrize("end", ["released", "put off", "dead", "cancelled", "closed"])
def test_a_redelivered_job_that_does_not_run_keeps_its_values_and_leaves_no_queue(world, kind, end):
    broker, consumer, published = start(world, kind)
    store(consumer, published, last=1)
    kill(consumer)
    consumer, again = take(broker)
    outcomes = {
        "released": Released(),
        "put off": RetryIn(0.2, replace(again.message, is_suspect=True, returns=0)),
        "dead": Dead("expired", "late"),
        "cancelled": Cancelled(),
    }

    if end != "closed":
        consumer.settle([(again, outcomes[end])])
    consumer.close()

    until(lambda: not has_queue(world, published.message))
    if end == "dead":
        assert broker.replay("a") == 1
    if end != "cancelled":
        assert values(take(broker)[1].message) == {"last": 1}


def test_a_redelivered_job_of_a_paused_task_is_delayed_with_its_values(world, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.gate.consumer.consumer._PAUSE_DELAY", 0.2)
    broker, consumer, published = start(world)
    store(consumer, published, last=1)
    broker.pause_task(PausedTask(task="long", since=now_ms()))
    kill(consumer)

    consumer = broker.consume(["a"], limit=1)
    until(lambda: not receive(consumer, 1, within=0.2) and not has_queue(world, published.message))

    broker.resume_task("long")
    assert values(receive(consumer, 1)[0].message) == {"last": 1}


@pytest.mark.parametrize("change", [{"enqueued": 1_700_000_000_002}, {"body": b"[1]"}])
def test_a_job_with_a_reused_id_does_not_read_the_queue_of_the_earlier_one(world, change):
    fields = {"id": "j", "enqueued": 1_700_000_000_001}
    broker, consumer, earlier = start(world, **fields)
    store(consumer, earlier, last=1)
    kill(consumer)
    until(lambda: broker.purge("a", state="ready") == 1)
    broker.send([new_job(**fields | change)])
    kill(take(broker)[0])

    assert values(take(broker)[1].message) == {}
    assert has_queue(world, earlier.message)


def test_a_lost_delivery_neither_writes_nor_deletes(world):
    broker, frozen, delivery = start(world)
    delivery = store(frozen, delivery, last=1)
    successor = broker.consume(["a"], limit=1)
    frozen._receiver.on_ready = lambda _: None  # it would subscribe for its lost job
    break_channel(frozen)
    (again,) = receive(successor, 1)
    until(frozen.lost)
    store(successor, again, last=5)

    delivery = save(frozen, delivery, last=2)
    assert receive_nothing(successor)
    frozen.settle([(delivery, Done())])
    frozen.close()

    kill(successor)
    assert values(take(broker)[1].message) == {"last": 5}


def test_a_renewed_job_leads_to_the_queue_that_it_was_loaded_from(world):
    broker, consumer, delivery = start(world)
    store(consumer, delivery, last=1)
    kill(consumer)
    consumer, again = take(broker)
    hurry(consumer)
    until(lambda: again.receipt.session.is_lease)
    relax(consumer)
    store(consumer, again, last=2)

    kill(consumer)

    assert values(take(broker)[1].message) == {"last": 2}


def test_a_queue_that_was_deleted_under_a_running_job_is_declared_again(world, caplog):
    broker, consumer, published = start(world)
    delivery = store(consumer, published, last=1)
    with world.channel() as channel:
        channel.queue_delete(queue_of(published.message, Names(world.namespace)))

    store(consumer, delivery, last=2)

    kill(consumer)
    assert values(take(broker)[1].message) == {"last": 2}
    assert WARNING not in caplog.text


def test_a_job_that_waits_for_its_read_keeps_a_burst_worker_and_holds_up_no_other_job(world, monkeypatch):
    broker, consumer, _ = start(world)
    kill(consumer)
    may_answer = threading.Event()

    async def read(*_):
        while not may_answer.is_set():
            await asyncio.sleep(0.01)

    monkeypatch.setattr(CheckpointQueues, "read", read)
    broker.send([job("a", id="other")])
    consumer = broker.consume(["a"], limit=2)
    got = []
    until(lambda: got.extend(consumer.receive(2 - len(got))) or (got and consumer._checkpoints.loading))

    assert [each.message.id for each in got] == ["other"]
    assert not are_drained(broker.queues(["a"], only=True), ["a"])
    may_answer.set()
    assert len(receive(consumer, 1)) == 1


@pytest.mark.parametrize("kind", KINDS)
def test_a_cancel_reaches_the_copy_of_an_interrupted_job(world, kind):
    broker, consumer, delivery = start(world, kind, id="j")
    broker.cancel(["j"])
    until(consumer.cancelled)

    hand_over(consumer, saved(delivery, last=1))

    assert see_cancelled(broker, consumer, "j") == []


@pytest.mark.parametrize("has_header", [True, False])
@pytest.mark.parametrize(
    ("keys", "expected"),
    [(Keys(unique="a"), {}), (Keys(unique="a", skips=True), {"last": 1}), (Keys(unique="a", debounce=1), {})],
)
def test_a_call_that_is_merged_into_a_killed_job_voids_its_queue_unless_it_skips(world, keys, expected, has_header):
    broker = world.open()
    broker.send([with_keys(new_job(id="j"), keys)])
    consumer, delivery = take(broker)
    store(consumer, delivery, last=1)
    life(broker, "j", lambda job: job.checkpoints)
    kill(consumer)
    consumer = broker.consume(["a"], limit=1)
    until(lambda: not consumer.receive(0) and (answer := broker.gate.count()) and answer.counts.get("a"))

    call = new_job(priority=9) if has_header else job("a", task="long", priority=9)
    broker.send([with_keys(call, keys)])
    life(broker, "j", lambda job: job.priority == 9 and job.checkpoints == expected)

    (again,) = receive(consumer, 1)
    assert (again.message.id, values(again.message)) == ("j", expected)


def test_a_new_key_that_skips_keeps_a_killed_job_whose_values_are_only_in_its_queue(world):
    with (
        closing(Dibs(world.url, namespace=world.namespace)) as app,
        closing(LongJobs(app)) as shop,
    ):
        task = shop.produce(limit=ONE)
        task.enqueue(7, "older")
        half_done = task.using(priority=9).enqueue(7, "half")
        shop.has("one", waiting=2)
        store(shop.consumer, shop.start(half_done), last=1)
        kill(shop.consumers.pop())

        shop.deploy(limit=ONE, unique=SKIP).until(lambda: shop.counts("one") == (0, 1, 0))

        assert values(shop.start(half_done).message) == {"last": 1}


@pytest.mark.releases
@pytest.mark.parametrize("count", [20, pytest.param(1000, marks=pytest.mark.thorough)])
def test_many_long_jobs_leave_no_queue(world, caplog, count):
    broker = world.open()
    broker.send([new_job("plain" if number % 2 else "limited") for number in range(count)])
    consumer = broker.consume(["a"], limit=count)
    consumer.declare_limits({"api": count})
    held = [save(consumer, delivery, last=1) for delivery in receive(consumer, count)]
    for delivery in held:
        until_written(consumer, delivery)
    assert queues(world) == count

    ends = [Done(), Released(), Dead("failed", "boom", run=a_run())]
    consumer.settle([(delivery, ends[number % 3]) for number, delivery in enumerate(held)])
    consumer.close()

    until(lambda: queues(world) == 0)
    assert WARNING not in caplog.text


def assert_falls_back(broker, caplog):
    """Two jobs cannot keep their values in queues. A kill repeats the run, and a stop at a save does not."""
    broker.send([new_job(), new_job()])
    consumer, *held = take(broker, 2)
    for delivery in held:
        save(consumer, delivery, last=1)
    until(lambda: WARNING in caplog.text)
    for delivery in held:
        hand_over(consumer, saved(delivery, last=2))
    held = receive(consumer, 2)
    for delivery in held:
        save(consumer, delivery, last=3)
    assert receive_nothing(consumer)
    assert caplog.text.count(WARNING) == 1
    assert not consumer.faults.has_any
    kill(consumer)

    _, *held = take(broker, 2)
    assert [values(delivery.message) for delivery in held] == [{"last": 2}] * 2


@pytest.mark.releases
@pytest.mark.usefixtures("world")
def test_a_server_that_refuses_further_queues_gives_one_warning(rabbit_node, caplog):
    # The work queue, its dead letters and those of delays.
    with rabbit_node.virtual_host({"max-queues": 3}) as url, closing(connect(f"{url}?ledger=off")) as broker:
        assert_falls_back(broker, caplog)


def test_a_missing_permission_gives_one_warning(world, rabbit_node, caplog):
    others = r"^(?!.*dibs\.checkpoint\.).*"
    with (
        rabbit_node.user(world.namespace, configure=others, write=others, read=others) as url,
        closing(connect(f"{url}?ledger=off", namespace=world.namespace)) as broker,
    ):
        assert_falls_back(broker, caplog)
    world.open().declare([Queue(name="a")])  # so that the world deletes it


def test_a_broker_that_must_not_declare_gives_one_warning(world, caplog):
    world.open().declare([Queue(name="a")])

    with closing(connect(f"{world.url}?ledger=off", namespace=world.namespace, may_declare=False)) as broker:
        assert_falls_back(broker, caplog)

    assert queues(world) == 0


@pytest.mark.releases
def test_the_values_outlast_a_restart_and_a_save_during_the_outage_is_written_after_it(world, rabbit_node, caplog):
    broker, survivor, running = start(world, id="running")
    broker.send([new_job(id="killed", queue="b")])
    killed = broker.consume(["b"], limit=1)
    (delivery,) = receive(killed, 1)
    store(killed, delivery, last=1)
    running = store(survivor, running, last=1)

    with rabbit_node.stopped():
        kill(killed)
        running = save(survivor, running, last=2)
    until(lambda: not survivor.receive(0) and not survivor.lost())
    until_written(survivor, running)
    kill(survivor)

    held = receive(broker.consume(["a", "b"], limit=2), 2)
    assert {each.message.id: values(each.message)["last"] for each in held} == {"killed": 1, "running": 2}
    assert WARNING not in caplog.text


def test_the_ledger_gets_large_values_rarely_and_private_ones_never(world):
    broker = world.open()
    broker.send([new_job(id="large"), new_job(id="private", is_private=True)])
    consumer, *held = take(broker, 2)

    for delivery in held:
        for number in range(5):
            delivery = save(consumer, delivery, last=number, text="x" * 30_000)  # noqa: PLW2901
        consumer.settle([(delivery, Dead("failed", "boom", run=a_run()))])

    life(broker, "large", lambda job: job.checkpoints.get("last") == 4)
    life(broker, "private", lambda job: job.status == "dead")
    noted = []
    until(lambda: noted.extend(entry.id for entry in world.recorded() if isinstance(entry, Noted)) or noted)
    assert set(noted) == {"large"}
    assert len(noted) < 5


def test_a_large_value_that_was_held_back_reaches_the_ledger_without_another_note(world):
    broker, consumer, delivery = start(world, id="j")

    save(consumer, save(consumer, delivery, last=1, text="x" * 1100), last=2, text="x" * 1100)

    assert life(broker, "j", lambda job: job.checkpoints.get("last") == 2)
