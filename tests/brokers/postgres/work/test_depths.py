"""The statistics count a long queue in slices, so that the worker's only connection stays available."""

from dibs.brokers.postgres.consumer import depths
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.outcome import Done
from tests.brokers.postgres.consumers import hold
from tests.support.waiting import job, until

DEPTHS = "SELECT queue, depth FROM dibs.dibs_minutes WHERE depth IS NOT NULL ORDER BY queue"


def test_a_long_queue_is_counted_exactly_in_several_steps(postgres_world, monkeypatch):
    monkeypatch.setattr(depths, "_SLICE", 4)
    monkeypatch.setattr(depths, "_PAUSE", 0.0)
    consumer, delivery = hold(postgres_world)
    waiting = [job("a", priority=priority) for priority in [9] * 8 + [5] * 9 + [0]]
    postgres_world.open().send([*waiting, job("a", delay=3600.0), job("unserved")])

    consumer.settle([(delivery, Done())])

    until(lambda: consumer.declare_limits({}) or postgres_world.sql(DEPTHS))  # each call makes the thread take a turn
    assert postgres_world.sql(DEPTHS) == [("a", 18), ("unserved", 1)]


def test_many_queues_with_jobs_are_counted_in_several_steps(postgres_world, monkeypatch):
    monkeypatch.setattr(depths, "_QUEUES", 2)
    broker = postgres_world.open()
    broker.send([job(name) for name in "abcde"])

    with broker._engine.session() as session, session.read():
        pauses = list(depths.PostgresDepths(session)._count({Begun(0, "empty")}))

    assert len(pauses) == 2
    assert dict(postgres_world.sql("SELECT queue, depth FROM dibs.dibs_minutes")) == dict.fromkeys("abcde", 1) | {
        "empty": 0
    }
