"""`Ledger.arrivals`, from which the forecast knows how fast jobs are enqueued."""

import time
from contextlib import closing

from dibs import Dibs
from dibs.brokers.tables.ledger import arrivals
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, Done
from tests.support.waiting import job, receive, until
from tests.support.worlds import World


def test_jobs_are_counted_by_queue_and_second_unless_they_are_old_or_due_much_later(world: World) -> None:
    broker, second = world.open(), now_ms() // 1000 * 1000 - 5000
    broker.send([job("a", enqueued=second + 1)])
    consumer = broker.consume(["a"], limit=1)
    consumer.settle([(receive(consumer, 1)[0], Done())])
    consumer.close()

    broker.send(
        [
            job("a", enqueued=second - 60_000),
            job("a", enqueued=second + 1, due=second + 86_400_000),
            job("a", enqueued=second + 999),
            job("b", enqueued=second + 1001),
        ]
    )

    until(lambda: "b" in broker.ledger.arrivals(second).counts)
    found = broker.ledger.arrivals(second)
    assert (found.counts, found.whole_since) == ({"a": {second: 2}, "b": {second + 1000: 1}}, second)


def test_only_the_newest_jobs_are_read_and_the_answer_says_how_far_they_reach(world: World, monkeypatch) -> None:
    monkeypatch.setattr(arrivals, "_NEWEST", 2)
    broker, second = world.open(), now_ms() // 1000 * 1000 - 5000

    broker.send([job("a", enqueued=second + 1000 * number + 1) for number in range(4)])

    until(lambda: second + 3000 in broker.ledger.arrivals(second).counts.get("a", {}))
    found = broker.ledger.arrivals(second)
    assert (found.counts, found.whole_since) == ({"a": {second + 2000: 1, second + 3000: 1}}, second + 1002)


def test_a_delayed_job_arrives_when_it_is_due_and_only_a_job_that_has_arrived_can_leave(world: World) -> None:
    broker, second = world.open(), now_ms() // 1000 * 1000 - 5000
    booked, withdrawn = (job("a", enqueued=second + 1, delay=300) for _ in range(2))
    ready, due = job("a", enqueued=second + 1), job("a", enqueued=second - 86_400_001, due=second + 1001)
    broker.send([booked, withdrawn, ready, due, job("purged", enqueued=second + 1)])
    until(lambda: "purged" in broker.ledger.arrivals(second).counts)

    broker.purge("purged", state="ready")
    broker.cancel([withdrawn.id, ready.id])

    consumer = broker.consume(["a"], limit=2)  # on RabbitMQ, a consumer ends a cancelled job
    held = receive(consumer, 2 if world.name == "rabbitmq" else 1)
    consumer.settle([(each, Cancelled()) for each in held if each.message.id == ready.id])
    until(lambda: ready.id in broker.ledger.endings([ready.id]))
    consumer.close()
    until(lambda: "purged" not in broker.ledger.arrivals(second).counts)
    found = broker.ledger.arrivals(second)
    assert found.counts == {"a": {second: 1, second + 1000: 1}}
    assert sum(found.cancelled["a"].values()) == 1


def test_a_pending_job_does_not_arrive_again_when_its_input_ends(world: World) -> None:
    with closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as app:

        @app.task(name="step")
        def step(before: int = 0) -> int:
            return before

        last = step.enqueue(step.prepare().output)
        enqueued = now_ms()
        time.sleep(1)

        until(lambda: not app.drain() and last.status() == "done")

        assert max(app.broker.ledger.arrivals(enqueued - 60_000).counts["default"]) <= enqueued
