"""A consumer with a strict order takes a job of a queue only when the queues before it have none."""

from contextlib import closing

import pytest

from dibs import Done, Limit
from tests.support.waiting import receive


def work(key=None):
    return key


@pytest.fixture
def tasks(app):
    for name in ("high", "low"):
        app.queue(name, type="quorum")
    return {
        "plain": app.task(name="plain", queue="high")(work),
        "gated": app.task(name="gated", queue="high", unique="key")(work),
        "single": app.task(name="single", queue="high", limit=Limit("one", running=1))(work),
    }


def consume(app):
    consumer = app.broker.consume(["high", "low"], limit=16)
    consumer.use_strict_order()
    return closing(consumer)


def run(consumer, count, *, batch=1):
    queues = []
    while len(queues) < count:
        got = consumer.receive(min(batch, count - len(queues))) or receive(consumer, 1)
        assert got
        consumer.receive(0)
        consumer.settle([(each, Done(None)) for each in got])
        queues += [each.message.queue for each in got]
    return queues


def fill(app, task, queue, count, **options):
    app.enqueue_many([task.using(queue=queue, **options).prepare(f"{queue}{n}") for n in range(count)])


def assert_high_first(world, queues):
    """RabbitMQ orders only what has arrived. Taking turns would start as many low jobs as high ones."""
    early = queues[: len(queues) - queues[::-1].index("high")].count("low")
    assert early <= (10 if world.name == "rabbitmq" else 0), queues


@pytest.mark.parametrize(
    ("high", "low", "batch"),
    [
        ("plain", "plain", 1),
        ("plain", "plain", 3),
        ("gated", "plain", 1),
        ("plain", "gated", 1),
        ("gated", "gated", 3),
    ],
)
def test_the_first_queue_is_emptied_first_whatever_the_priorities(world, app, tasks, high, low, batch):
    fill(app, tasks[high], "high", 21, priority=0)
    with consume(app) as consumer:
        if "gated" in (high, low):
            consumer.declare_limits({})
        assert run(consumer, 1) == ["high"]  # on RabbitMQ, the gate has started by now

        fill(app, tasks[low], "low", 20, priority=9)
        queues = run(consumer, 40, batch=batch)

    assert_high_first(world, queues)


def test_a_new_job_overtakes_the_backlog_of_a_later_queue(world, app, tasks):
    fill(app, tasks["plain"], "low", 20)
    with consume(app) as consumer:
        assert run(consumer, 2) == ["low", "low"]

        fill(app, tasks["plain"], "high", 20)

        assert_high_first(world, run(consumer, 38))


def test_a_later_queue_fills_only_the_room_that_is_left(app, tasks):
    fill(app, tasks["plain"], "high", 1)
    fill(app, tasks["plain"], "low", 3)

    with consume(app) as consumer:
        assert len(receive(consumer, 3)) == 3


def test_blocked_delayed_and_paused_jobs_do_not_stop_a_later_queue(app, tasks):
    fill(app, tasks["single"], "high", 2)
    tasks["plain"].using(delay=3600).enqueue()
    with consume(app) as consumer:
        consumer.declare_limits({"one": 1})
        (holder,) = receive(consumer, 1)
        consumer.receive(0)
        fill(app, tasks["plain"], "low", 2)
        fill(app, tasks["gated"], "low", 2)
        assert run(consumer, 4) == ["low"] * 4
        consumer.settle([(holder, Done(None))])
        assert run(consumer, 1) == ["high"]

    app.control.pause("high")
    fill(app, tasks["plain"], "high", 1)
    fill(app, tasks["plain"], "low", 2)
    with consume(app) as consumer:
        assert run(consumer, 2) == ["low", "low"]
        app.control.resume("high")
        assert run(consumer, 1) == ["high"]


def test_a_full_consumer_leaves_the_other_jobs_to_another_one(app, tasks):
    with consume(app) as busy:
        assert busy.receive(1) == []
        fill(app, tasks["plain"], "high", 2)
        fill(app, tasks["plain"], "low", 2)
        assert len(receive(busy, 1)) == 1
        busy.receive(0)

        with consume(app) as other:
            assert len(run(other, 3)) == 3
