"""Neither a claim that runs in the background nor an earlier requeue overtakes the jobs that a worker requeues."""

import select
from contextlib import closing
from functools import partial

import pytest

from dibs.brokers.postgres.consumer.mailbox import Mailbox, Requests
from dibs.model.message import Delivery
from dibs.outcome import Released
from tests.brokers.postgres.clerks import ids, messages, new_clerk_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, job, receive


def delivery(queue, seq):
    return Delivery(message=job(queue), receipt=(seq, 1))


@pytest.fixture
def mailbox():
    mailbox = Mailbox()
    mailbox.is_in_background = True
    yield mailbox
    mailbox.close()  # for the thread
    mailbox.close()


@pytest.mark.parametrize("has_died", [False, True])
def test_requeued_jobs_keep_their_order_for_a_worker_that_has_seen_the_newer_ones(new_clerk, has_died):
    first, second, sent = new_clerk(), new_clerk(), messages(7)
    first.send(sent)
    held = first.claim(6)
    first.settle(held[4:], Released())
    first.settle(held[:2], Released())
    assert second.jobs.peek(second.connection, '["q"]')

    if has_died:
        second.recover(first)
    else:
        first.settle(held[2:4], Released())

    assert [job_id for _ in sent for job_id in ids(second.claim())] == ids(sent)


def test_a_requeue_does_not_read_the_earlier_ones_that_an_old_snapshot_keeps(postgres_world, new_clerk):
    def cost_after(count):
        clerk.send(messages(count))
        clerk.settle(clerk.claim(count), Released())
        clerk.claim(count)
        costs = []
        for _ in range(4):  # see outlast_transactions
            clerk.send(messages(2))
            older, newer = clerk.claim(2)
            clerk.settle([newer], Released())
            costs.append(clerk.work(partial(clerk.settle, [older], Released())))
            clerk.claim(2)
        return min(costs)

    clerk = new_clerk()
    with closing(postgres_world.connect()) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT pg_current_xact_id()")
        fresh = cost_after(700)

        assert cost_after(4000) < 1.5 * fresh


def test_a_requeued_job_precedes_a_job_that_was_claimed_while_it_was_held(postgres_world):
    broker = postgres_world.open()
    broker.send([job("high")])
    consumer = broker.consume(["high", "low"], limit=2)
    consumer.use_strict_order()
    (high,) = receive(consumer, 1)
    consumer.run_in_background()
    assert consumer.receive(1) == []
    broker.send([job("low")])
    assert select.select([consumer], [], [], TIMEOUT)[0]

    consumer.settle([(high, Released())])

    assert [each.message.queue for each in receive(consumer, 2, limit=1)] == ["high", "low"]


def test_the_result_of_a_claim_that_was_under_way_is_requeued_too(mailbox):
    high, low = delivery("high", 1), delivery("low", 2)
    mailbox.post(outcomes=[(high, Released())])

    mailbox.put([low])

    assert mailbox.take(1) == []
    assert mailbox.collect(Requests()).outcomes == [(high, Released()), (low, Released())]


def test_no_claim_begins_before_the_thread_has_collected_a_surplus(mailbox):
    mailbox.put([delivery("high", 1), delivery("high", 2)])
    mailbox.take(1)

    mailbox.take(1)

    assert mailbox.room == 0
    mailbox.collect(Requests())
    assert mailbox.room == 1
