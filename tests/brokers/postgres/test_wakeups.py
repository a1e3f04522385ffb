"""Notifications wake workers at once without making commits wait, and polling finds what they leave out."""

from contextlib import closing, suppress

import pytest

from dibs import BrokerError, Dibs
from dibs.brokers.postgres import wakeups
from dibs.brokers.sql.gate import parked_claim
from tests.brokers.postgres.conftest import heard_before_a_last_word
from tests.brokers.postgres.consumers import hold, long_lease_fixture, no_polling_fixture  # noqa: F401
from tests.conformance.asking import cancel_what_is_asked, snapshot
from tests.conformance.gated import Shop
from tests.support.waiting import TIMEOUT, job, receive, until

pytestmark = pytest.mark.usefixtures("long_lease")


@pytest.mark.usefixtures("no_polling")
@pytest.mark.parametrize("is_in_background", [False, True])
def test_an_enqueue_wakes_an_idle_worker(postgres_world, is_in_background):
    consumer = postgres_world.open().consume(["a", "b"], limit=1)
    assert consumer.receive(1) == []
    if is_in_background:
        consumer.run_in_background()

    postgres_world.open().send([message := job("b")])

    assert [each.message.id for each in receive(consumer, 1)] == [message.id]


def test_a_cancel_reaches_the_worker_between_its_heartbeats(postgres_world):
    consumer, delivery = hold(postgres_world)

    postgres_world.open().cancel([delivery.message.id])

    assert cancel_what_is_asked(consumer, [delivery], within=TIMEOUT) == [delivery.message.id]


def test_of_the_transactions_that_begin_together_one_notifies_and_none_waits(postgres_world, listener):
    with closing(postgres_world.connect(autocommit=False)) as second, closing(postgres_world.connect()) as first:
        (slot,) = second.execute("SELECT floor(date_part('epoch', now()) * 100)::bigint % 1000000").fetchone()
        first.execute("SELECT pg_advisory_lock(hashtext('dibsqa'), %s::integer)", [slot])

        second.execute("SELECT dibs.dibs_wake_uncounted('a'), dibs.dibs_wake_uncounted('b')")
        second.commit()

    assert heard_before_a_last_word(postgres_world, listener) == ["qb"]


def test_a_long_transaction_takes_one_lock_and_notifies_once(postgres_world, listener):
    with closing(postgres_world.connect(autocommit=False)) as caller:
        for _ in range(3):
            caller.execute("SELECT dibs.dibs_wake_uncounted('a'), pg_sleep(0.011)")

        locks = caller.execute("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
        assert locks.rowcount == 1
        caller.commit()

    assert heard_before_a_last_word(postgres_world, listener) == ["qa"]


def test_notifications_that_fail_cost_no_outcome_and_delay_only_the_first(postgres_world):
    with closing(Dibs(postgres_world.url)) as app, closing(Shop(app)) as shop:
        shop.start(*(jobs := [shop.unique.enqueue(key) for key in range(3)]))
        postgres_world.sql("""
            CREATE SEQUENCE public.tries;
            GRANT USAGE ON SEQUENCE public.tries TO PUBLIC;
            CREATE OR REPLACE FUNCTION dibs.dibs_wake_waiters() RETURNS void LANGUAGE plpgsql
            AS $$ BEGIN PERFORM nextval('public.tries'); RAISE program_limit_exceeded; END $$
        """)  # as when the server's queue of notifications is full

        for unique in jobs:
            with suppress(BrokerError):  # the consumer keeps the outcome, and tries again
                shop.end(unique)
            until(lambda unique=unique: unique.status() != "running")

        assert [unique.status() for unique in jobs] == ["done"] * len(jobs)
    assert postgres_world.sql("SELECT last_value FROM public.tries") == [(len(jobs) + 1,)]


def test_with_notify_off_nothing_notifies_and_polling_finds_the_job(postgres_world, listener):
    broker = postgres_world.open(postgres_world.url + "?notify=off")
    consumer = broker.consume(["b"], limit=1)
    assert consumer.receive(1) == []
    consumer.run_in_background()

    broker.send([message := job("b")])
    assert [each.message.id for each in receive(consumer, 1)] == [message.id]
    broker.cancel([message.id])
    consumer.close()

    until(lambda: broker.ledger.job(message.id).status == "cancelled")
    assert heard_before_a_last_word(postgres_world, listener) == []


@pytest.mark.parametrize(
    ("is_notified", "first"), [(True, [0.01, 0.05]), (False, [0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128])]
)
def test_polling_slows_down_to_once_a_second_and_news_speeds_it_up(monkeypatch, is_notified, first):
    now = 0.0
    monkeypatch.setattr(wakeups, "time", type("Clock", (), {"monotonic": lambda: now}))
    polling, pauses = wakeups.Polling(is_notified=is_notified), []

    while now < 65:
        polling.plan(3600.0)
        pauses.append(round(polling.due - now, 3))
        now = polling.due
    polling.hurry()
    polling.plan(3600.0)

    assert pauses[: len(first) + 2] == [*first, 0.2, 0.2]
    assert pauses[-2:] == [1.0, 1.0]
    assert polling.due == now + first[0]


@pytest.mark.parametrize(("is_notified", "pause"), [(True, 0.2), (False, 0.002)])
def test_after_a_quiet_poll_a_worker_still_asks_five_times_a_second(monkeypatch, is_notified, pause):
    monkeypatch.setattr(wakeups, "time", type("Clock", (), {"monotonic": lambda: 0.0}))
    polling = wakeups.Polling(is_notified=is_notified)

    polling.win()
    polling.plan(3600.0, is_quiet=True)

    assert polling.due == pause


@pytest.mark.parametrize(
    ("gap", "length", "is_imminent"), [(0.05, 0.001, True), (0.005, 0.001, False), (0.05, 0.02, False)]
)
def test_only_the_outcome_of_a_short_and_lone_job_takes_the_next_poll_along(monkeypatch, gap, length, is_imminent):
    now = 0.0
    monkeypatch.setattr(wakeups, "time", type("Clock", (), {"monotonic": lambda: now}))
    polling = wakeups.Polling(is_notified=True)
    polling.win()
    now += gap
    polling.win()
    polling.plan(3600.0)

    now += length
    if now >= polling.due:
        polling.plan(3600.0)

    assert polling.is_imminent == is_imminent


def test_a_poll_is_not_quiet_while_a_transaction_may_have_left_out_its_notification(postgres_world):
    with closing(Dibs(postgres_world.url)) as app, closing(postgres_world.connect(autocommit=False)) as caller:
        task = app.task(name="t", queue="a")(lambda: None)
        consumer = app.broker.consume(["a"], limit=1)
        claimer = consumer._thread._consumer.claimer
        app.enqueue_in(caller, [task.prepare()])
        consumer._thread._polling.hurry()

        assert consumer.receive(1) == []
        assert not claimer.is_quiet
        caller.rollback()
        until(lambda: consumer.receive(1) == [] and claimer.is_quiet)  # autovacuum may write


@pytest.mark.parametrize(("workers", "longest"), [(1, 0), (4, 0), (10, 0.06), (100, 0.2)])
def test_a_worker_of_a_fleet_rests_after_wakeups_in_vain_until_it_wins(monkeypatch, workers, longest):
    monkeypatch.setattr(wakeups, "time", type("Clock", (), {"monotonic": lambda: 0.0}))
    monkeypatch.setattr(wakeups.random, "random", lambda: 0.5)
    polling, delays = wakeups.Polling(is_notified=True), []

    for _ in range(9):
        polling.call()
        delays.append(polling.due)
        polling.miss(workers, backs_off=False)
        polling.plan(3600.0)
    polling.win()
    polling.call()

    assert delays == [0, 0] + [longest / 2] * 7
    assert polling.due == 0


@pytest.mark.parametrize(("losses", "rests"), [([True] * 4, False), ([True, False] * 2, True), ([False] * 4, False)])
def test_lost_claims_bring_a_rest_only_if_no_job_was_left(losses, rests):
    polling = wakeups.Polling(is_notified=True)

    for has_lost in losses:
        polling.miss(50, backs_off=False, has_lost=has_lost)

    assert (polling.postpone(0.0) > 0) == rests


def test_notifications_of_jobs_that_wait_for_a_rate_do_not_delay_its_timer(monkeypatch):
    monkeypatch.setattr(wakeups, "time", type("Clock", (), {"monotonic": lambda: 0.0}))
    polling = wakeups.Polling(is_notified=True)

    for _ in range(9):
        polling.call()
        polling.miss(50, backs_off=False)
        polling.plan(0.05, is_timer=True)

    assert polling.due == 0.05


@pytest.mark.parametrize(("workers", "is_left"), [(4, False), (5, True)])
def test_a_freed_key_is_left_to_a_better_job_for_as_long_as_its_workers_may_rest(
    postgres_world, monkeypatch, workers, is_left
):
    monkeypatch.setattr(parked_claim, "_YIELD_MS", 0)
    monkeypatch.setattr(wakeups, "_USUAL", 3600.0)
    monkeypatch.setattr(wakeups, "_REST_PER_WORKER", 3600.0)
    with closing(Dibs(postgres_world.url)) as app, closing(Shop(app)) as shop:
        shop.start(first := shop.limited.enqueue(1))
        shop.limited.enqueue(1)
        shop.limited.using(queue="other", priority=5).enqueue(1)
        for number in range(workers):
            (other := shop.consume("other")).show(snapshot(f"host:{number}"))
        assert shop.starts_nothing(on=other)

        shop.end(first)

        assert bool(shop.consumer.receive(1)) != is_left
