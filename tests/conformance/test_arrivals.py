"""`Ledger.arrivals`, from which the forecast knows how fast jobs are enqueued."""

from __future__ import annotations

from dibs.brokers.tables import arrivals
from dibs.model.message import now_ms
from dibs.outcome import Done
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
