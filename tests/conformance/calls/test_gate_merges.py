"""What a merge must not do: use up attempts, or swallow a job's own follow-up."""

from contextlib import closing

import pytest

from dibs import Released, Retry, RetryIn, Unique, current_job
from dibs.current import RUNNING, CurrentJob
from tests.conformance.asking import drain_until
from tests.conformance.gated import Shop
from tests.support.waiting import until


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def test_calls_use_up_no_attempts_of_a_job_that_asked_for_a_delay(app):
    attempts = []

    @app.task(name="sync", unique="key")
    def sync(key):
        attempts.append(current_job().attempt)
        raise Retry(delay=600)

    job = sync.enqueue(7)
    drain_until(app, "delayed", job)
    calls = [sync.using(priority=9).enqueue(7) for _ in range(3)]
    until(lambda: app.drain() == [] and all(app.job(call.id).info().id == job.id for call in calls))

    assert (attempts, job.status(), job.info().priority) == ([1], "delayed", 9)


def test_a_call_does_not_shorten_the_wait_after_a_crash(shop):
    job = shop.unique.enqueue(7)
    shop.end(job, RetryIn(600, shop.start(job).message.after_crash("killed")))
    shop.has("unique", delayed=1)

    shop.has_merged(shop.unique.enqueue(7), job)

    assert shop.starts_nothing()
    assert shop.counts("unique") == (0, 0, 1)


def test_a_skipping_job_can_enqueue_its_own_follow_up(app):
    rounds = []

    @app.task(name="poll", unique=Unique(by="payment", while_running="skip"))
    def poll(payment, number=1):
        rounds.append(number)
        if number < 3:
            poll.enqueue(payment, number + 1)
            app.enqueue_many([poll.prepare(payment, 99)])  # merged into the first follow-up

    poll.enqueue(7)
    until(lambda: app.drain() is not None and len(rounds) >= 3)

    assert rounds == [1, 2, 3]


def test_other_calls_still_skip_a_running_follow_up(shop):
    first = shop.skipping.enqueue(7)
    follow_up = enqueue_from(shop.start(first), shop.skipping, 7)
    shop.end(first)
    shop.start(follow_up)
    other = shop.skipping.enqueue(8)

    shop.has_merged(enqueue_from(shop.start(other), shop.skipping, 7), follow_up)

    assert shop.counts("skipping") == (2, 0, 0)


def test_a_follow_up_is_not_merged_into_its_job_that_waits_again(shop):
    job = shop.unique.enqueue(7)
    delivery = shop.start(job)
    shop.end(job, Released())
    shop.has("unique", waiting=1)

    follow_up = enqueue_from(delivery, shop.unique, 7)

    shop.has("unique", waiting=2)
    assert follow_up.id != job.id


def enqueue_from(delivery, task, key):
    token = RUNNING.set(CurrentJob(delivery.message, None))
    try:
        return task.enqueue(key)
    finally:
        RUNNING.reset(token)
