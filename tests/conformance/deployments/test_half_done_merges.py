"""A job with checkpoints meets a duplicate: after a deployment, a replay, a retry or a handover."""

from contextlib import closing

import pytest

from dibs import Dead, Done, Limit, RetryIn
from dibs.brokers.sql.reconciling import reconciler
from tests.conformance.asking import a_run
from tests.conformance.deploying import ONE, SKIP, LongJobs
from tests.conformance.saving import hand_over, save, snooze, values
from tests.support.waiting import TIMEOUT, until


@pytest.fixture
def shop(app, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    with closing(LongJobs(app)) as made:
        yield made


def interrupt(shop, job, how, last=5):
    """End the job's run after a save."""
    consumer, delivery = shop._holders.pop(job.id)
    delivery = save(consumer, delivery, last=last)
    if how == "handover":
        hand_over(consumer, delivery)
    elif how == "snooze":
        snooze(consumer, delivery)
    elif how == "retry":
        consumer.settle([(delivery, RetryIn(0.0, delivery.message.after_failure("failed")))])
    else:
        consumer.settle([(delivery, Dead("failed", "boom", run=a_run()))])
        until(lambda: shop.app.control.replay(job.id))


def run_all(shop, count):
    """Return the values with which each job starts."""
    started = {}
    for _ in range(count):
        message = shop.start_next()
        started[message.id] = values(message)
        shop.end(message, Done(b"42"))
    assert shop.starts_nothing()
    return started


@pytest.mark.parametrize("how", ["snooze", "handover", "replay"])
@pytest.mark.parametrize("duplicate", ["older", "newer", "of new code"])
def test_a_new_key_that_skips_merges_the_duplicate_into_the_half_done_job(shop, how, duplicate):
    task = shop.produce(limit=ONE)
    other = task.enqueue(7, "other") if duplicate == "older" else None
    job = task.using(priority=9).enqueue(7, "half")
    shop.has("one", waiting=2 if other else 1)
    shop.start(job)
    if other is None:
        other = (task if duplicate == "newer" else shop.produce(limit=ONE, unique=SKIP)).enqueue(7, "other")
    interrupt(shop, job, how)
    shop.has("one", waiting=2)

    shop.deploy(limit=ONE, unique=SKIP).until(lambda: shop.counts("one") == (0, 1, 0))

    assert run_all(shop, 1) == {job.id: {"last": 5}}
    assert other.result(TIMEOUT) == 42


def test_a_new_key_that_skips_lets_two_half_done_jobs_continue(shop):
    task = shop.produce(limit=Limit("two", running=2))
    first, second = task.enqueue(7, "first"), task.enqueue(7, "second")
    shop.start(first, second)
    interrupt(shop, first, "handover", last=1)
    interrupt(shop, second, "handover", last=2)
    third = task.enqueue(7, "third")
    shop.has("two", waiting=3)

    shop.deploy(limit=ONE, unique=SKIP).until(
        lambda: (shop.counts("two"), shop.counts("one")) == ((0, 0, 0), (0, 2, 0))
    )

    assert run_all(shop, 2) == {first.id: {"last": 1}, second.id: {"last": 2}}
    assert third.result(TIMEOUT) == 42


def test_a_new_key_that_does_not_skip_makes_the_merged_job_start_over(shop):
    task = shop.produce(limit=ONE)
    job = task.enqueue(7, "half")
    shop.start(job)
    task.enqueue(7, "other")
    interrupt(shop, job, "handover")
    shop.has("one", waiting=2)

    shop.deploy(limit=ONE, unique="key").until(lambda: sum(shop.counts("one")) == 1)

    assert list(run_all(shop, 1).values()) == [{}]


@pytest.mark.parametrize("how", ["handover", "snooze", "retry", "replay"])
def test_a_half_done_job_that_comes_back_to_a_waiting_duplicate_continues(shop, how):
    task = shop.produce(limit=ONE, unique="key")
    job = task.enqueue(7, "half")
    shop.start(job)
    other = task.enqueue(7, "other")
    shop.has("one", running=1, waiting=1)

    interrupt(shop, job, how)

    shop.has("one", waiting=2)
    assert run_all(shop, 2) == {job.id: {"last": 5}, other.id: {}}


@pytest.mark.parametrize("how", ["handover", "snooze", "retry", "replay"])
def test_a_call_that_skips_leaves_the_checkpoints_of_a_job_that_has_come_back(shop, how):
    task = shop.produce(limit=ONE, unique=SKIP)
    job = task.enqueue(7, "half")
    shop.start(job)
    interrupt(shop, job, how)
    shop.has("one", waiting=1)

    shop.has_merged(task.enqueue(7, "other"), job)

    assert run_all(shop, 1) == {job.id: {"last": 5}}
