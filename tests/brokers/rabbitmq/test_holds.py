"""If a channel, a connection or RabbitMQ itself fails, a worker regains its jobs and settles each once."""

import contextlib
import select
from collections.abc import Callable, Iterator

import msgspec
import pika
import pytest

from dibs.brokers import connect
from dibs.brokers.contract import Consumer, Queue
from dibs.brokers.rabbitmq.broker import RabbitBroker
from dibs.brokers.rabbitmq.queues.consumer import subscription
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage
from dibs.brokers.rabbitmq.queues.consumer.recovery import RequeueCounter
from dibs.errors import ReceiptLost
from dibs.model.message import Delivery
from dibs.outcome import Dead, Done, Outcome, Released, RetryIn
from dibs.worker.supervisor.crashes import postpone
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.waiting import TIMEOUT, is_idle_while_full, job, receive, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld, break_channel, retries_suspended


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


def by_channel(consumer: Consumer, node: Node) -> None:
    """Have the server close the channel, as it does when a delivery times out."""
    break_channel(consumer)


def by_connection(consumer: Consumer, node: Node) -> None:
    """Have the server close all connections, as an operator does."""
    node.eval('rabbit_networking:close_all_connections("by a test").')


def by_server(consumer: Consumer, node: Node) -> None:
    """Stop the server. Whoever calls this starts it again.

    Not by a kill: of a queue that was made a moment before, RabbitMQ 3.10.8 elects no leader any more after that.
    """
    node.eval("ok = rabbit:stop().")


#: How a consumer can lose what it holds.
Loss = Callable[[Consumer, Node], None]


def lose(consumer: Consumer, how: Loss, node: Node) -> None:
    """Have the consumer lose all that it holds, and wait until it knows."""
    assert isinstance(consumer, RabbitConsumer)
    before = consumer._receiver._subscriptions["a"].session
    how(consumer, node)
    until(lambda: consumer._receiver._subscriptions["a"].session is not before)


def tend_until(consumer: Consumer, condition: Callable[[], bool]) -> None:
    """Do as a supervisor with one free slot does, until a condition holds. Nothing may come."""
    until(lambda: condition() or consumer.receive(1) != [])
    assert condition()


def wait_until_held_again(consumer: Consumer) -> None:
    """Wait as a supervisor without a free slot does, until nothing is lost any more."""
    until(lambda: consumer.receive(0) == [] and consumer.lost() == ())


def has_none_left(world: RabbitWorld) -> bool:
    """Tell whether queue "a" is empty. Its consumers have closed, so their unsettled jobs are back in it."""
    return receive_nothing(world.open().consume(["a"], limit=1))


@pytest.mark.parametrize("how", [by_channel, by_connection])
def test_held_jobs_are_held_again_after_a_reconnect_and_can_be_settled(
    world: RabbitWorld, rabbit_node: Node, how: Loss
) -> None:
    broker = world.open()
    broker.send([job("a", b"1"), job("a", b"2")])
    consumer = broker.consume(["a"], limit=2)
    first, second = receive(consumer, 2)

    lose(consumer, how, rabbit_node)
    wait_until_held_again(consumer)
    consumer.settle([(first, Done()), (second, Dead("failed", "boom"))])

    assert receive_nothing(consumer)
    consumer.close()
    assert has_none_left(world)
    assert [letter.message.body for letter in broker.dead("a", limit=9)] == [b"2"]


@pytest.mark.parametrize("how", [by_channel, by_server])
def test_outcomes_from_an_outage_are_stored_when_their_jobs_are_redelivered(
    world: RabbitWorld, rabbit_node: Node, how: Loss
) -> None:
    broker = world.open()
    broker.send([job("a", name) for name in (b"done", b"dead", b"retry")])
    consumer = broker.consume(["a"], limit=3)
    by_name = {delivery.message.body: delivery for delivery in receive(consumer, 3)}
    retry = msgspec.structs.replace(by_name[b"retry"].message, attempt=2)
    try:
        lose(consumer, how, rabbit_node)

        consumer.settle(
            [
                (by_name[b"done"], Done()),
                (by_name[b"dead"], Dead("failed", "boom")),
                (by_name[b"retry"], RetryIn(0.0, retry)),
            ]
        )
    finally:
        if how is by_server:
            rabbit_node.restart()

    (again,) = receive(consumer, 1)
    assert (again.message.body, again.message.attempt) == (b"retry", 2)
    until(lambda: len(broker.dead("a", limit=9)) == 1)
    consumer.settle([(again, Done())])
    assert receive_nothing(consumer)
    consumer.close()
    assert has_none_left(world)
    assert [letter.message.body for letter in broker.dead("a", limit=9)] == [b"dead"]


def test_a_lost_acknowledgement_is_repeated_without_a_second_run(world, rabbit_node, monkeypatch):
    monkeypatch.setattr(
        "dibs.brokers.rabbitmq.queues.consumer.outcomes._LOGIN_TIMEOUT", 0
    )  # the silence stops a login too
    world.open().send([job("a", str(number).encode()) for number in range(5)])
    with (
        Proxy(rabbit_node.port) as proxy,
        contextlib.closing(connect(proxy.url(), namespace=world.namespace)) as broker,
    ):
        consumer = broker.consume(["a"], limit=5)
        got = receive(consumer, 5)
        expected = consumer._receiver.settlement.expected._others

        with proxy.silence():
            consumer.settle([(delivery, Done()) for delivery in got])
            until(lambda: holds(consumer) == 0)  # the acknowledgements are sent
            proxy.refuse()
            proxy.cut()
            until(lambda: len(expected) == 5)
        proxy.accept()

        tend_until(consumer, lambda: not expected)  # all of them have come again, and none was handed out
    assert has_none_left(world)


def test_the_consumer_reports_a_job_as_lost_until_it_is_redelivered(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    consumer.receive(0)

    with retries_suspended():
        break_channel(consumer)

        assert select.select([consumer], [], [], TIMEOUT)[0]
        assert wait_readable_until(consumer, lambda: consumer.lost() == (held,))
    assert wait_readable_until(consumer, lambda: consumer.lost() == ())
    consumer.settle([(held, Done())])


def test_a_late_outcome_is_dropped_if_another_worker_has_received_the_job(
    world: RabbitWorld, rabbit_node: Node
) -> None:
    broker = world.open()
    broker.send([job("a")])
    loser = broker.consume(["a"], limit=1)
    (lost,) = receive(loser, 1)
    winner = world.open().consume(["a"], limit=1)
    winner.receive(1)

    with retries_suspended():
        lose(loser, by_channel, rabbit_node)
        (held,) = receive(winner, 1)
    loser.settle([(lost, Dead("failed", "late"))])
    assert loser.lost() == ()
    winner.settle([(held, Done())])

    assert held.message == lost.message
    assert receive_nothing(loser, within=1.5)  # it has a channel again by then
    loser.close()
    winner.close()
    assert has_none_left(world)
    assert broker.dead("a", limit=1) == []


def test_a_second_job_with_the_id_of_a_lost_job_is_delivered(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a", b"first", id="mine")])
    consumer = broker.consume(["a"], limit=2)
    (first,) = receive(consumer, 1)
    lose(consumer, by_channel, rabbit_node)
    broker.send([job("a", b"second", id="mine")])

    (second,) = receive(consumer, 1)
    wait_until_held_again(consumer)

    assert (first.message.body, second.message.body) == (b"first", b"second")
    consumer.settle([(first, Done()), (second, Done())])
    consumer.close()
    assert has_none_left(world)


@pytest.mark.parametrize("change", [{"attempt": 2}, {"crashes": 1}, {}], ids=["attempt", "crashes", "put"])
def test_a_requeued_job_with_the_same_id_is_not_mistaken_for_the_lost_job(
    world: RabbitWorld, rabbit_node: Node, change: dict[str, int]
) -> None:
    broker = world.open()
    original = job("a", b"original")
    broker.send([original])
    consumer, other, thief = (world.open().consume(["a"], limit=1) for _ in range(3))
    (held,) = receive(consumer, 1)
    broker.send([msgspec.structs.replace(original, body=b"twin", **change)])
    receive(other, 1)
    thief.receive(1)
    with retries_suspended():
        lose(consumer, by_channel, rabbit_node)
        receive(thief, 1)
    other.close()  # its job is flagged as redelivered, and has the lost job's id

    (again,) = receive(consumer, 1)

    assert (again.message.id, again.message.body) == (held.message.id, b"twin")
    consumer.settle([(held, Done()), (again, Done())])


def test_a_channel_that_closes_over_a_delivery_during_a_request_is_not_a_bad_queue(world, monkeypatch, caplog):
    consume, broken = subscription.Subscription._consume, []

    async def consume_after_a_bad_acknowledgement(self, channel, tag):
        if not broken:
            broken.append(channel)
            channel.raw.basic_ack(10**6)
        await consume(self, channel, tag)

    monkeypatch.setattr(subscription.Subscription, "_consume", consume_after_a_bad_acknowledgement)
    broker = world.open()
    broker.send([job("a")])

    assert len(receive(broker.consume(["a"], limit=1), 1)) == 1
    assert "closed a consumer's channel" in caplog.text
    assert "it is skipped" not in caplog.text


def test_a_replayed_job_is_not_mistaken_for_its_lost_delivery(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)
    lose(consumer, by_channel, rabbit_node)
    consumer.settle([(held, Dead("failed", "boom"))])
    tend_until(consumer, lambda: len(broker.dead("a", limit=1)) == 1)

    broker.replay("a")

    (again,) = receive(consumer, 1)
    assert (again.message.id, again.message.attempt) == (held.message.id, 1)
    lose(consumer, by_channel, rabbit_node)
    wait_until_held_again(consumer)
    consumer.settle([(again, Done())])
    consumer.close()
    assert has_none_left(world)


def test_a_lost_message_of_another_producer_is_not_recognised_and_runs_again(
    world: RabbitWorld, rabbit_node: Node
) -> None:
    broker = world.open()
    broker.declare([Queue(name="a", type="classic")])
    with world.channel() as channel:
        properties = pika.BasicProperties(message_id="1")
        channel.confirm_delivery()
        channel.basic_publish("", world.stored("a"), b"x", properties)
    consumer = broker.consume(["a"], limit=2)
    (held,) = receive(consumer, 1)

    lose(consumer, by_channel, rabbit_node)
    (again,) = receive(consumer, 1)

    assert consumer.lost() == (held,)
    with pytest.raises(ReceiptLost) as caught:
        consumer.settle([(held, Done()), (again, Done())])
    assert caught.value.deliveries == (held,)
    assert consumer.lost() == ()
    consumer.close()
    assert has_none_left(world)


def test_a_lost_job_that_was_released_runs_when_it_is_redelivered(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)

    with retries_suspended():
        lose(consumer, by_channel, rabbit_node)
        consumer.settle([(held, Released())])

    (again,) = receive(consumer, 1)
    assert again.message == held.message


@pytest.mark.parametrize("outcome", ["retry", "dead", "suspect"])
def test_outcomes_in_flight_are_recorded_once_if_the_channel_closes(
    world: RabbitWorld, rabbit_node: Node, outcome: str
) -> None:
    broker = world.open()
    jobs = [job("a", str(number).encode(), is_suspect=outcome == "suspect") for number in range(50)]
    broker.send(jobs)
    consumer = broker.consume(["a"], limit=50)
    got = receive(consumer, 50)

    break_channel(consumer)
    consumer.settle([(delivery, outcome_of(delivery, outcome)) for delivery in got])

    if outcome == "dead":
        tend_until(consumer, lambda: len(broker.dead("a", limit=99)) == 50)
        assert receive_nothing(consumer, within=2.0)
        assert {letter.message.id for letter in broker.dead("a", limit=99)} == {each.id for each in jobs}
    else:
        again = receive(consumer, 50) + receive(consumer, 10, within=2.0)
        assert sorted(delivery.message.id for delivery in again) == sorted(each.id for each in jobs)
        assert {delivery.message.attempt for delivery in again} == {2 if outcome == "retry" else 1}
        consumer.settle([(delivery, Done()) for delivery in again])
    consumer.close()
    assert has_none_left(world)


def outcome_of(delivery: Delivery, name: str) -> Outcome:
    """Return an outcome that is stored before the delivery is acknowledged."""
    match name:
        case "retry":
            return retried(delivery)
        case "dead":
            return Dead("failed", "boom")
        case _:
            return Released()


def test_an_unsent_outcome_waits_until_its_job_is_redelivered(world, rabbit_node, request):
    # A ledger record could meet the alarm before the first retry, which would then not be sent either.
    broker = connect(f"{world.url}?ledger=off", namespace=world.namespace)
    request.addfinalizer(broker.close)
    broker.send([job("a", b"first"), job("a", b"second")])
    consumer = broker.consume(["a"], limit=2)
    first, second = receive(consumer, 2)
    assert isinstance(broker, RabbitBroker)

    with rabbit_node.alarm(), retries_suspended():
        consumer.settle([(first, retried(first))])  # this one is sent, and the server then blocks the connection
        until(lambda: broker._producer()._alarm is not None)
        assert broker._producer()._publisher.pending_count == 1
        consumer.settle([(second, retried(second))])
        lose(consumer, by_channel, rabbit_node)
        elsewhere = receive(world.open().consume(["a"], limit=2), 2)
    again = receive(consumer, 1) + receive(consumer, 2, within=2.0)

    assert sorted(delivery.message.body for delivery in elsewhere) == [b"first", b"second"]
    assert [(delivery.message.body, delivery.message.attempt) for delivery in again] == [(b"first", 2)]


def retried(delivery: Delivery) -> Outcome:
    """Return the outcome of a failed first attempt."""
    return RetryIn(0.0, msgspec.structs.replace(delivery.message, attempt=2))


def test_releasing_a_suspect_does_not_count_as_a_death(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a", is_suspect=True, attempt=2)])
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)

    consumer.settle([(held, Released())])
    (again,) = receive(consumer, 1)
    consumer.close()
    (last,) = receive(broker.consume(["a"], limit=1), 1)

    assert [again.returns, last.returns] == [0, 0]
    assert held.message == again.message == last.message


@pytest.mark.parametrize("outcome", [Released(), None])
def test_a_suspect_keeps_its_count_of_deaths_when_it_is_published_again(
    world: RabbitWorld, outcome: Released | None
) -> None:
    broker = world.open()
    broker.send([job("a", is_suspect=True)])
    with world.channel() as channel:  # another worker, which dies with it
        until(lambda: channel.basic_get(world.stored("a"))[0] is not None)
    consumer = broker.consume(["a"], limit=1)
    (held,) = receive(consumer, 1)

    consumer.settle([(held, outcome or postpone(held))])
    (again,) = receive(consumer, 1)

    assert [held.returns, again.returns] == [1, 1]


def test_a_full_worker_passes_a_suspect_on_without_counting_a_death(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a", is_suspect=True), job("b", is_suspect=True)])
    busy = broker.consume(["a", "b"], limit=1)
    (held,) = receive(busy, 1)

    assert is_idle_while_full(busy)
    (other,) = receive(world.open().consume(["a", "b"], limit=1), 1)

    assert other.message.queue != held.message.queue
    assert other.message.is_suspect
    assert other.returns == 0


def test_a_consumers_own_requeues_and_reconnects_do_not_count_as_deaths(
    world: RabbitWorld, rabbit_node: Node
) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)

    seen = []
    for _ in range(5):
        (held,) = receive(consumer, 1)
        seen.append(held.returns)
        consumer.settle([(held, Released())])
    (held,) = receive(consumer, 1)
    lose(consumer, by_channel, rabbit_node)
    wait_until_held_again(consumer)
    consumer.settle([(held, Released())])
    (held,) = receive(consumer, 1)

    assert [*seen, held.returns] == [0] * 6


def test_the_death_of_another_worker_still_counts_after_a_requeue(world: RabbitWorld) -> None:
    world.open().send([job("a")])
    with world.channel() as dying:
        until(lambda: dying.basic_get(world.stored("a"))[0] is not None)
    consumer = world.open().consume(["a"], limit=1)
    (first,) = receive(consumer, 1)

    consumer.settle([(first, Released())])
    (second,) = receive(consumer, 1)

    assert first.returns
    assert second.returns == first.returns


def test_a_consumer_remembers_a_bounded_number_of_its_requeues() -> None:
    returns, most = RequeueCounter(), 10_000
    for number in range(most + 1):
        returns.leave(HeldMessage(("a", str(number), 1, 0, "put")))

    forgotten, known = HeldMessage(("a", "0", 1, 0, "put")), HeldMessage(("a", "1", 1, 0, "put"))

    assert [returns.arrive(forgotten, 1), returns.arrive(known, 1)] == [1, 0]


def test_a_consumer_remembers_a_bounded_number_of_settled_jobs(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a", str(number).encode()) for number in range(200)])
    consumer = broker.consume(["a"], limit=10)

    for _ in range(20):
        consumer.settle([(delivery, Done()) for delivery in receive(consumer, 10)])
    lose(consumer, by_channel, rabbit_node)

    assert isinstance(consumer, RabbitConsumer)
    assert len(consumer._receiver.settlement.expected._others) == 10


def holds(consumer: Consumer) -> int:
    """Return the number of unacknowledged messages on the consumer's channels."""
    assert isinstance(consumer, RabbitConsumer)
    return sum(len(session.open) for session in consumer._receiver.settlement.sessions)


def wait_readable_until(consumer: Consumer, condition: Callable[[], bool]) -> bool:
    """Wait on the descriptor alone until a condition holds, as a supervisor does."""
    with contextlib.suppress(TimeoutError):
        while not condition():
            if not select.select([consumer], [], [], TIMEOUT)[0]:
                return False
            consumer.receive(0)
    return True
