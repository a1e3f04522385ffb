"""`Ledger.ready_since`: when the oldest ready job of a queue became ready."""

from contextlib import closing

from dibs.model.message import now_ms
from dibs.outcome import Dead
from tests.conformance.asking import snapshot, status
from tests.support.waiting import job, receive, until

LONG_AGO = now_ms() // 1000 * 1000 - 600_000


def test_the_oldest_job_of_any_priority_counts_and_a_delay_does_not(world):
    broker = world.open()
    broker.send(
        [
            job("a", enqueued=LONG_AGO - 9000, delay=3600),
            job("a", enqueued=LONG_AGO - 5000, due=LONG_AGO + 2000, priority=0),
            job("a", enqueued=LONG_AGO, priority=0),
            job("a", enqueued=LONG_AGO + 1000, priority=9),
            job("b", enqueued=LONG_AGO, delay=3600),
        ]
    )

    until(lambda: broker.ledger.ready_since(["a", "b", "unknown"]) == {"a": LONG_AGO})


def test_a_delayed_job_counts_from_its_due_time_without_any_worker(world):
    broker = world.open()
    message = job("a", enqueued=LONG_AGO, delay=0.3)
    broker.send([message])

    until(lambda: broker.ledger.ready_since(["a"]) == {"a": message.due})


def test_a_running_job_does_not_count(world):
    broker = world.open()
    broker.send([job("a", enqueued=LONG_AGO)])
    with closing(broker.consume(["a"], limit=1)) as consumer:
        consumer.show(snapshot("host:1", *receive(consumer, 1)))
        broker.send([job("a", enqueued=LONG_AGO + 1000)])

        until(lambda: broker.ledger.ready_since(["a"]) == {"a": LONG_AGO + 1000})


def test_a_replayed_job_counts_from_its_replay(world):
    broker = world.open()
    message = job("a", enqueued=LONG_AGO)
    broker.send([message])
    with closing(broker.consume(["a"], limit=1)) as consumer:
        consumer.settle([(delivery, Dead("failed", "boom")) for delivery in receive(consumer, 1)])
    until(lambda: status(broker, message.id) == "dead")
    before = now_ms() - 1000

    until(lambda: broker.replay("a") == 1)

    until(lambda: broker.ledger.ready_since(["a"]).get("a", 0) >= before)
