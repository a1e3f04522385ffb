"""Checkpoints: every way in which a run ends keeps the newest values, and no late writer changes them."""

from contextlib import closing, suppress

import pytest

from dibs import Dead, Done, Limit, Released, RetryIn, Unique
from dibs.errors import ReceiptLost
from tests.conformance.asking import a_run, life, see_cancelled
from tests.conformance.gated import Shop
from tests.conformance.saving import HOUR, hand_over, long_work, save, saved, snooze, start, values
from tests.support.waiting import receive, until


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def test_the_ledger_shows_the_values_of_a_running_job_until_it_is_done(world):
    broker, consumer, delivery = start(world)

    delivery = save(consumer, delivery, last=7, place={"page": "\0é"})

    assert life(broker, "j", lambda job: job.checkpoints).checkpoints == {"last": 7, "place": {"page": "\0é"}}
    consumer.settle([(delivery, Done(b"null", run=a_run()))])
    assert life(broker, "j", lambda job: job.status == "done").checkpoints == {}


@pytest.mark.parametrize("is_private", [False, True])
def test_an_interruption_keeps_the_newest_values_and_costs_nothing(world, is_private):
    broker, consumer, delivery = start(world, is_private=is_private, priority=7)

    hand_over(consumer, saved(save(consumer, delivery, last=1, old=1), last=2))

    (again,) = receive(consumer, 1)
    message = again.message
    assert values(message) == {"last": 2}
    assert (message.id, message.attempt, message.crashes, again.returns, message.priority) == ("j", 1, 0, 0, 7)
    info = life(broker, "j", lambda job: job.runs and (is_private or job.checkpoints == {"last": 2}))
    assert [run.outcome for run in info.runs] == ["interrupted"]
    assert bool(info.checkpoints) != is_private


def test_a_retry_keeps_the_newest_values(world):
    _, consumer, delivery = start(world)
    delivery = saved(save(consumer, delivery, last=1), last=2)

    consumer.settle([(delivery, RetryIn(0.0, delivery.message.after_failure("boom"), a_run()))])

    assert values(receive(consumer, 1)[0].message) == {"last": 2}


def test_a_dead_letter_keeps_the_newest_values_for_its_replay(world):
    broker, consumer, delivery = start(world)

    consumer.settle([(saved(save(consumer, delivery, last=1), last=2), Dead("failed", "boom", run=a_run()))])

    assert life(broker, "j", lambda job: job.status == "dead").checkpoints == {"last": 2}
    assert broker.replay("a") == 1
    assert values(receive(consumer, 1)[0].message) == {"last": 2}


def test_an_awaited_save_is_answered_and_kept(world):
    _, consumer, delivery = start(world)

    stored = consumer.save(saved(delivery, last=7))
    until(lambda: not consumer.receive(0) and stored.done())
    consumer.close()

    assert values(receive(world.open().consume(["a"], limit=1), 1)[0].message) == {"last": 7}


def test_a_late_writer_cannot_change_a_job_that_has_moved_on(world):
    _, consumer, late = start(world)
    hand_over(consumer, saved(late, last=1))
    (current,) = receive(consumer, 1)

    late = save(consumer, late, last=99)
    with suppress(ReceiptLost):
        consumer.settle([(late, Released())])

    consumer.close()
    assert values(receive(world.open().consume(["a"], limit=1), 1)[0].message) == values(current.message)


def test_a_value_that_arrives_after_the_end_is_dropped(world):
    broker, consumer, delivery = start(world)
    consumer.settle([(delivery, Done(b"null", run=a_run()))])

    save(consumer, delivery, last=1)

    assert life(broker, "j", lambda job: job.status == "done").checkpoints == {}


def test_a_cancel_wins_over_an_interruption(world):
    broker, consumer, delivery = start(world)
    broker.cancel(["j"])

    hand_over(consumer, saved(delivery, last=1))

    assert see_cancelled(broker, consumer, "j") == []
    assert broker.ledger.job("j").checkpoints == {}


def test_an_interruption_is_not_a_failure(world):
    broker, consumer, delivery = start(world)

    hand_over(consumer, saved(delivery, last=1))
    consumer.settle([(receive(consumer, 1)[0], Done(b"null", run=a_run()))])

    life(broker, "j", lambda job: job.status == "done")
    assert [sum(getattr(each, name) for each in broker.ledger.minutes(0)) for name in ("done", "retried")] == [1, 0]
    assert broker.ledger.failures(limit=10) == []


@pytest.mark.parametrize(
    ("unique", "kept"),
    [
        (Unique(by="key"), {}),
        (Unique(by="key", while_running="skip"), {"last": 5}),
        (Unique(by="key", debounce=0.001), {}),
    ],
    ids=["unique", "skip", "debounced"],
)
def test_a_merged_call_makes_a_half_done_job_start_over_unless_it_skips(shop, unique, kept):
    index = shop.app.task(name="index", unique=unique)(long_work)
    job = index.enqueue(7)
    snooze(shop.consumer, saved(shop.start(job), last=5), HOUR)
    shop.has("index", delayed=1)

    shop.has_merged(index.enqueue(7), job)

    assert values(shop.start(job).message) == kept


def test_a_unique_key_does_not_drop_the_continuation_of_its_job(shop):
    index = shop.app.task(name="index", unique=Unique(by="key", while_running="skip"))(long_work)
    job = index.enqueue(7)

    hand_over(shop.consumer, saved(shop.start(job), last=5))

    assert values(shop.start(job).message) == {"last": 5}


def test_a_debounced_job_starts_over_with_the_arguments_of_a_call_during_its_run(shop):
    index = shop.app.task(name="index", unique=Unique(by="key", debounce=0.001))(long_work)
    job = index.enqueue(7, "old")
    delivery = shop.start(job)
    index.enqueue(7, "new")
    shop.has("index", running=1, waiting=1)

    hand_over(shop.consumer, saved(delivery, last=5))

    message = shop.start_next()
    assert (b"new" in message.body, values(message)) == (True, {})


def test_an_ordered_job_keeps_its_place_through_an_interruption(shop):
    book = shop.app.task(name="book", limit=Limit("books", ordered=True))(long_work)
    first, second = book.enqueue(1), book.enqueue(2)

    hand_over(shop.consumer, saved(shop.start(first), last=5))

    assert values(shop.start(first).message) == {"last": 5}
    shop.end(first)
    shop.start(second)
