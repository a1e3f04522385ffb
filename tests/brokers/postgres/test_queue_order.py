"""In a strict order, a claim that runs in the background does not overtake the jobs that its worker requeues."""

import select

import pytest

from dibs.brokers.postgres.consumer.mailbox import Mailbox, Requests
from dibs.model.message import Delivery
from dibs.outcome import Released
from tests.support.waiting import TIMEOUT, job, receive

pytestmark = pytest.mark.everyday


def delivery(queue, seq):
    return Delivery(message=job(queue), receipt=(seq, 1))


@pytest.fixture
def mailbox():
    mailbox = Mailbox()
    mailbox.is_strict = mailbox.is_in_background = True
    yield mailbox
    mailbox.close()  # for the thread
    mailbox.close()


@pytest.mark.long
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
