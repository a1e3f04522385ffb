"""Snoozes: a job waits without an attempt, a failure or a growing history."""

from contextlib import closing

import pytest

from dibs import Dead, Done, Limit, RetryIn, Unique
from dibs.ledger.periods import DAY, Window, floor
from dibs.model.checkpoints import count_snoozes
from dibs.model.message import now_ms
from tests.conformance.asking import a_run, life, see_cancelled
from tests.conformance.gated import Shop
from tests.conformance.saving import HOUR, hand_over, long_work, saved, snooze, start, values
from tests.support.waiting import job, receive, until


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


@pytest.mark.parametrize("is_private", [False, True])
def test_a_snoozed_job_is_delayed_and_shows_why(world, is_private):
    broker, consumer, delivery = start(world, is_private=is_private)

    snooze(consumer, saved(delivery, last=1), HOUR, "rendering")

    info = life(broker, "j", lambda job: job.status == "delayed")
    assert (info.attempt, info.error, info.error_group, info.runs) == (1, None, None, [])
    assert (info.snoozes, info.snooze_reason or "") == (1, "" if is_private else "rendering")
    assert info.checkpoints == ({} if is_private else {"last": 1})


def test_snoozes_keep_the_last_error_and_do_not_grow_the_history(world):
    broker, consumer, delivery = start(world)
    consumer.settle([(delivery, RetryIn(0.0, delivery.message.after_failure("boom"), a_run("failing")))])

    for number in range(5):
        snooze(consumer, receive(consumer, 1)[0], 0.0 if number < 4 else HOUR, log=[f"look {number}"])

    info = life(broker, "j", lambda job: job.snoozes == 5 and job.status == "delayed")
    assert ([run.outcome for run in info.runs], info.log) == (["retry"], ["look 4"])
    assert (info.attempt, info.error) == (2, "boom")


def test_a_snooze_and_an_interruption_count_as_runs_of_the_task_but_not_as_failures(world):
    broker, consumer, delivery = start(world)

    snooze(consumer, delivery)
    hand_over(consumer, receive(consumer, 1)[0])
    consumer.settle([(receive(consumer, 1)[0], Done(b"null", run=a_run()))])
    consumer.close()

    def total(name):
        return sum(getattr(minute, name) for minute in broker.ledger.minutes(0))

    until(lambda: total("done"))
    assert (total("retried"), total("runs")) == (0, 2)
    assert broker.ledger.failures(limit=10) == []
    window = Window(floor(now_ms(), DAY) - DAY, floor(now_ms(), DAY) + DAY)
    sums = [column["long"] for column in broker.ledger.task_sums(window, DAY).values()]
    assert (sum(each.runs for each in sums), sum(each.failed for each in sums)) == (3, 0)
    assert sum(each.ran for each in sums) >= 3000


def test_a_snooze_of_zero_goes_behind_the_waiting_jobs(world):
    broker, consumer, delivery = start(world)
    consumer.receive(0)
    broker.send([job("a", id="other")])

    snooze(consumer, delivery)

    assert [receive(consumer, 1)[0].message.id for _ in range(2)] == ["other", "j"]


def test_a_replay_resets_the_snoozes_and_keeps_the_checkpoints(world):
    broker, consumer, delivery = start(world)
    snooze(consumer, saved(delivery, last=1), reason="rendering")
    consumer.settle([(receive(consumer, 1)[0], Dead("failed", "boom", run=a_run()))])
    assert life(broker, "j", lambda job: job.status == "dead").snoozes == 1

    broker.replay("a")

    message = receive(consumer, 1)[0].message
    assert (count_snoozes(message.headers), values(message)) == (0, {"last": 1})
    info = life(broker, "j", lambda job: job.status != "dead")
    assert (info.snoozes, info.snooze_reason) == (0, None)


def test_a_cancel_wins_over_a_snooze(world):
    broker, consumer, delivery = start(world)
    broker.cancel(["j"])

    snooze(consumer, delivery)

    assert see_cancelled(broker, consumer, "j") == []


def test_a_snoozed_job_stays_unique_and_a_call_ends_its_delay(shop):
    job = shop.skipping.enqueue(7)
    snooze(shop.consumer, shop.start(job), HOUR)
    shop.has("skipping", delayed=1)

    shop.has_merged(shop.skipping.enqueue(7), job)

    assert count_snoozes(shop.start(job).message.headers) == 1


def fail(shop, job, delay=0.0, how="after_failure"):
    """This keeps the reason of a snooze, as a crash does."""
    delivery = shop.start(job)
    shop.consumer.settle([(delivery, RetryIn(delay, getattr(delivery.message, how)("boom"), a_run()))])


@pytest.mark.parametrize("how", ["after_failure", "after_crash"])
@pytest.mark.parametrize(
    "unique",
    [
        pytest.param(Unique(by="key", while_running="skip"), id="skip"),
        pytest.param(Unique(by="key", debounce=0.001), id="debounced"),
    ],
)
def test_a_call_ends_the_snooze_of_a_job_that_once_failed(shop, unique, how):
    order = shop.task("order", unique=unique)
    job = order.enqueue(7)
    fail(shop, job, how=how)
    snooze(shop.consumer, shop.start(job), HOUR)
    shop.has("order", delayed=1)

    shop.has_merged(order.enqueue(7), job)

    assert shop.start(job).message.error == "boom"


@pytest.mark.parametrize("has_failed_before", [False, True])
def test_a_call_does_not_end_the_backoff_of_a_job_that_once_snoozed(shop, has_failed_before):
    job = shop.skipping.enqueue(7)
    if has_failed_before:
        fail(shop, job)
    snooze(shop.consumer, shop.start(job))
    fail(shop, job, HOUR)
    shop.has("skipping", delayed=1)

    shop.has_merged(shop.skipping.enqueue(7), job)

    shop.has("skipping", delayed=1)


def test_a_snoozed_job_does_not_give_its_old_arguments_to_a_newer_call(shop):
    index = shop.task("index", unique=Unique(by="key", debounce=0.001))
    job = index.enqueue(7, "old")
    delivery = shop.start(job)
    newer = index.enqueue(7, "new")
    shop.has("index", running=1, waiting=1)

    snooze(shop.consumer, delivery, HOUR)

    assert b"new" in shop.start(newer).message.body


def test_an_ordered_job_keeps_its_place_through_a_snooze(shop):
    book = shop.task("book", limit=Limit("books", ordered=True))
    first, second = book.enqueue(1), book.enqueue(2)

    snooze(shop.consumer, shop.start(first))

    shop.start(first)
    shop.end(first)
    shop.start(second)


@pytest.mark.parametrize("pause_limit", [False, True])
def test_a_snooze_frees_its_key_unless_it_pauses_the_limit(shop, pause_limit):
    first, second = shop.limited.enqueue(7), shop.limited.enqueue(7)

    snooze(shop.consumer, shop.start(first), HOUR, pause_limit=pause_limit)

    if pause_limit:
        shop.has("api", waiting=1, delayed=1)
        assert shop.starts_nothing()
    else:
        shop.start(second)


def test_two_debounced_jobs_with_the_same_content_do_not_reset_each_other(shop):
    index = shop.app.task(name="index", unique=Unique(by="key", debounce=0.001))(long_work)
    first = index.enqueue(7, "old")
    delivery = shop.start(first)
    second = index.enqueue(7, "new")
    shop.has("index", running=1, waiting=1)
    snooze(shop.consumer, saved(delivery, last=1))

    for twin, last in ((second, 2), (first, 3)):
        snooze(shop.consumer, saved(shop.start(twin), last=last))

    message = shop.start(second).message
    assert (values(message), count_snoozes(message.headers)) == ({"last": 2}, 1)
    shop.end(second)
    message = shop.start(first).message
    assert (values(message), count_snoozes(message.headers), b"new" in message.body) == ({"last": 3}, 2, True)


@pytest.mark.rabbitmq
@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
def test_a_snooze_of_zero_notes_when_the_job_became_ready_for_the_age_of_its_queue(world):
    _, consumer, delivery = start(world)
    before = now_ms()

    snooze(consumer, delivery)

    assert before <= receive(consumer, 1)[0].message.due <= now_ms()
