"""A job counts as ready when it is due, in every count."""

from dibs.outcome import Done
from tests.support.waiting import job, receive, until


def test_a_due_job_is_ready_without_a_worker(world):
    broker = world.open()

    broker.send([job("a", delay=0.05), job("a", delay=3600)])

    until(lambda: broker.queues(["a"])[0].ready == 1)
    assert broker.queues(["a"])[0].delayed in {1, None}
    assert broker.purge("a", state="ready") == 1


def test_the_recorded_depth_leaves_out_delayed_jobs(postgres_world):
    broker = postgres_world.open()
    broker.send([job("a"), job("b"), job("b", delay=3600)])
    consumer = broker.consume(["a"], limit=1)

    consumer.settle([(each, Done()) for each in receive(consumer, 1)])

    until(lambda: any(minute.depth for minute in broker.ledger.minutes(0)))
    assert {minute.depth for minute in broker.ledger.minutes(0) if minute.queue == "b"} == {1}
