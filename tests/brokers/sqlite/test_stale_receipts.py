"""A former holder cannot change a job, whatever it sends, and the rest of its batch is stored."""

import pytest

from dibs.errors import ReceiptLost
from dibs.model.start_marks import has_start_mark
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn
from tests.conformance.asking import a_run
from tests.support.settling import take
from tests.support.start_marks import mark
from tests.support.waiting import job, receive

pytestmark = pytest.mark.parametrize("world", ["sqlite"], indirect=True)

#: By the status that each one gives a held job.
OUTCOMES = {
    "done": lambda _: Done(b"1", run=a_run()),
    "delayed": lambda delivery: RetryIn(3600, delivery.message.after_failure("late"), a_run()),
    "dead": lambda _: Dead("failed", "late", run=a_run()),
    "cancelled": lambda _: Cancelled(a_run()),
    "ready": lambda _: Released(),
}
JOBS = {"plain": {}, "unkept": {"keep": 0}, "private": {"is_private": True}, "large": {"body": b"7" * 200_000}}


def claim_again(consumer, delivery):
    consumer.settle([(delivery, Released())])
    return receive(consumer, 1)[0]


@pytest.mark.parametrize("kind", JOBS)
def test_no_late_outcome_changes_a_job_that_runs_again_or_has_ended(world, kind):
    broker = world.open()
    consumer, (stale,) = take(broker, job("a", id="j", task="t", **JOBS[kind]))

    def assert_all_are_refused():
        before = broker.ledger.job("j")
        for outcome in OUTCOMES.values():
            with pytest.raises(ReceiptLost):
                consumer.settle([(stale, outcome(stale))])
            assert broker.ledger.job("j") == before

    held = claim_again(consumer, stale)
    assert_all_are_refused()

    held = claim_again(consumer, held)
    assert held.message == stale.message
    consumer.settle([(held, Done(b"2", run=a_run()))])
    assert_all_are_refused()


@pytest.mark.parametrize("late", OUTCOMES)
def test_every_kind_of_outcome_is_stored_beside_a_late_one(world, late):
    broker = world.open()
    consumer, batch = take(broker, *(job("a", id=status, task="t") for status in ("running", *OUTCOMES)))
    stale, *held = batch
    claim_again(consumer, stale)

    with pytest.raises(ReceiptLost) as caught:
        consumer.settle([(stale, OUTCOMES[late](stale)), *((each, OUTCOMES[each.message.id](each)) for each in held)])

    assert list(caught.value.deliveries) == [stale]
    assert [broker.ledger.job(each.message.id).status for each in batch] == ["running", *OUTCOMES]


def test_a_former_holder_may_not_start_a_job_and_leaves_no_mark(world):
    consumer, (stale,) = take(world.open(), job("a", task="t"))
    held = claim_again(consumer, stale)

    assert mark(consumer, stale) == "lost"

    assert not has_start_mark(claim_again(consumer, held).message)
