"""Delays live in the broker."""

import select
import time

import pytest

from dibs.model.message import now_ms
from dibs.outcome import Done
from tests.support.waiting import job, receive, receive_nothing, until
from tests.support.worlds import World


def send_and_look_early(broker, consumer, look, **fields):
    """Send a delayed job, `look` before it is due, and sleep until it is. After a stall, use a longer delay."""
    for delay in (0.5, 2.0, 8.0, 32.0):
        broker.send([message := job("a", delay=delay, **fields)])
        got = look()
        if (left := message.due - now_ms()) > 0:
            assert got == []
            time.sleep(left / 1000 + 0.05)
            return
        consumer.settle([(each, Done()) for each in got or receive(consumer, 1)])
    pytest.fail("The job was always due before the consumer had looked.")


def test_a_delayed_job_comes_when_it_is_due_and_not_before(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)
    due = time.time() + 1.0
    broker.send([job("a", due=int(due * 1000))])

    (delivery,) = receive(consumer, 1)

    assert time.time() >= int(due * 1000) / 1000
    assert delivery.message.due == int(due * 1000)


def test_many_short_delays_come_once_each_and_none_before_its_time(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=20)
    broker.send([job("a", str(n).encode(), delay=0.02 + n / 100) for n in range(200)])
    came: list[tuple[int, float]] = []

    while len(came) < 200:
        got = receive(consumer, 1)
        assert got
        came += [(int(each.message.body), time.time() - (each.message.due or 0) / 1000) for each in got]
        consumer.settle([(each, Done()) for each in got])

    assert sorted(number for number, _ in came) == list(range(200))
    assert min(late for _, late in came) >= 0
    assert max(late for _, late in came) < 30  # what is promised is 1 s, on a machine that has nothing else to do


def test_a_waiting_worker_learns_of_a_job_that_fell_due_after_its_poll(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)

    def is_told() -> bool:
        return bool(select.select([consumer], [], [], 0.0)[0]) or consumer.timeout() == 0

    def look():
        got = []
        while not got and is_told():
            got = consumer.receive(1)
        return got

    send_and_look_early(broker, consumer, look)

    until(is_told)
    assert len(receive(consumer, 1)) == 1


def test_a_long_delay_does_not_hold_up_a_short_one(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=2)

    broker.send([job("a", b"long", delay=3600.0)])
    broker.send([job("a", b"short", delay=0.5)])

    assert [delivery.message.body for delivery in receive(consumer, 1)] == [b"short"]
    assert receive_nothing(consumer)


def test_delays_end_in_the_order_in_which_they_are_due(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=3)

    broker.send([job("a", delay=3600.0)])  # declaring the delay levels takes time
    broker.send([job("a", str(delay).encode(), delay=delay) for delay in (6.0, 0.3, 3.0)])

    assert [delivery.message.body for delivery in receive(consumer, 3)] == [b"0.3", b"3.0", b"6.0"]


@pytest.mark.parametrize("queue", ["mail", "eu.mail"])
def test_a_delayed_job_reaches_its_own_queue_only(world: World, queue: str) -> None:
    broker = world.open()
    consumers = {name: broker.consume([name], limit=1) for name in ("mail", "eu.mail")}

    broker.send([job(queue, delay=0.3)])

    assert len(receive(consumers.pop(queue), 1)) == 1
    (other,) = consumers.values()
    assert receive_nothing(other)


def test_a_job_that_is_due_goes_before_one_of_lower_priority_that_wakes_a_worker(world: World) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=1)
    # It looks so that it waits, and is woken.
    send_and_look_early(broker, consumer, lambda: consumer.receive(1), body=b"high", priority=9)
    if not broker.capabilities.has_atomic_settle:  # RabbitMQ takes a moment to move a due job to its queue
        until(lambda: broker.queues()[0].ready == 1)

    broker.send([job("a", b"low", priority=3)])

    (first,) = receive(consumer, 1)
    consumer.settle([(first, Done())])
    (second,) = receive(consumer, 1)
    if world.priorities == 10:
        assert first.message.body == b"high"
    assert {first.message.body, second.message.body} == {b"high", b"low"}


def test_a_due_time_in_the_past_is_now(world: World) -> None:
    broker = world.open()

    broker.send([job("a", delay=-100.0)])

    assert len(receive(broker.consume(["a"], limit=1), 1)) == 1


def test_a_delay_survives_a_restart(world: World) -> None:
    broker = world.open()
    if not world.is_durable:
        return
    broker.send([job("a", b"later", delay=1.0)])

    world.restart()

    (delivery,) = receive(world.open().consume(["a"], limit=1), 1)
    assert delivery.message.body == b"later"


def test_a_delay_of_over_a_year_is_taken_and_holds_nothing_up(world: World) -> None:
    broker = world.open()

    broker.send([job("a", delay=400 * 86400.0)])
    broker.send([job("a", b"soon", delay=0.2)])

    consumer = broker.consume(["a"], limit=2)
    assert [delivery.message.body for delivery in receive(consumer, 1)] == [b"soon"]
    assert receive_nothing(consumer)
