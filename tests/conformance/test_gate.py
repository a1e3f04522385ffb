"""Unique jobs and limits on every broker, also together with the other options."""

import datetime as dt
import sqlite3
from contextlib import closing

import pytest

from dibs import BadOption, Cancelled, Dead, Dibs, Done, Released, ResultCancelled, RetryIn
from dibs.app import make_runner
from dibs.brokers.gate import Blocker, KeyInfo
from dibs.model.message import now_ms
from dibs.tools.move.mover import Mover
from tests.conformance.asking import drain_until, found, life
from tests.conformance.gated import API, Shop, work
from tests.support.remote import RemoteConsumer
from tests.support.waiting import TIMEOUT, receive, until
from tests.support.waiting import job as message

HOUR = 3600
PAST = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
shared = pytest.mark.parametrize("world", ["sqlite", "postgres", "rabbitmq"], indirect=True)


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


@pytest.fixture
def patient_drain(monkeypatch):
    monkeypatch.setattr("dibs.execution.drain._TIMEOUT", TIMEOUT)


def retry(delivery, delay):
    return RetryIn(delay, delivery.message.after_failure("failed"))


def test_a_call_returns_the_waiting_job_which_keeps_its_own_arguments_headers_tags_and_id(shop):
    shop.app.header("tenant", in_unique_key=False)
    job = shop.unique.using(headers={"tenant": 1}, tags={"n": 1}).enqueue(7, "first")
    call = shop.unique.using(headers={"tenant": 2}, tags={"n": 2}, id="own", queue="other").enqueue(7, "second")
    shop.has_merged(call, job)

    got = shop.start(job).message
    shop.end(job, Done(b'"result"'))

    assert (got.json()["args"], got.headers["tenant"], got.tags) == ([7, "first"], 1, {"n": "1"})
    assert call.result(60) == shop.app.job(call.id).result(60) == "result"
    shop.until(lambda: found(shop.app) == [job.id])


def test_other_values_and_other_tasks_have_other_keys(shop):
    jobs = [shop.unique.enqueue(7), shop.unique.enqueue("7"), shop.skipping.enqueue(7), shop.limited.enqueue(7)]
    by_hand = shop.plain.using(key=7).enqueue(1)

    shop.has_merged(shop.plain.using(key=7).enqueue(2), by_hand)

    assert shop.start(*jobs, by_hand)


def test_calls_during_a_run_add_one_run_afterwards_unless_they_skip(shop):
    running, skipping = shop.unique.enqueue(7), shop.skipping.enqueue(7)
    shop.start(running, skipping)

    following = shop.unique.enqueue(7)
    shop.has_merged(shop.unique.enqueue(7), following)
    shop.has_merged(shop.skipping.enqueue(7), skipping)

    assert shop.starts_nothing()
    shop.end(running)
    shop.end(skipping)
    shop.start(following)
    shop.has("skipping")
    assert shop.start(shop.skipping.enqueue(7))


def test_the_earlier_time_the_higher_priority_and_the_later_expiry_win(shop):
    soon = dt.datetime.now(dt.UTC).replace(microsecond=0) + dt.timedelta(hours=1)
    late = soon + dt.timedelta(days=1)
    job = shop.unique.using(delay=2 * HOUR, priority=2, expires=5 * HOUR).enqueue(7)

    shop.unique.using(at=soon, priority=8, expires=late).enqueue(7)
    shop.has_merged(shop.unique.using(delay=3 * HOUR, priority=1, expires=4 * HOUR).enqueue(7), job)

    shop.until(lambda: ((info := job.info()).due_at, info.priority, info.expires_at) == (soon, 8, late))
    assert job.status() == "delayed"
    assert shop.starts_nothing()
    shop.unique.enqueue(7)
    got = shop.start(job).message
    assert (got.priority, got.expires) == (8, None)


def test_a_retry_is_never_refused_and_keeps_its_time_when_a_call_is_merged(shop):
    failing = shop.unique.enqueue(7)
    delivery = shop.start(failing)
    waiting = shop.unique.enqueue(7)
    shop.has("unique", running=1, waiting=1)

    shop.end(failing, retry(delivery, HOUR))
    shop.start(waiting)
    shop.has("unique", running=1, delayed=1)
    shop.has_merged(shop.unique.enqueue(7), failing)
    shop.end(waiting)

    shop.has("unique", delayed=1)
    assert shop.starts_nothing()
    assert shop.app.job(failing.id).info().due > now_ms() + HOUR * 900


def test_a_batch_is_merged_like_single_calls(shop):
    earlier = shop.unique.enqueue(1)

    jobs = shop.app.enqueue_many([*map(shop.unique.prepare, (1, 2, 2)), *map(shop.limited.prepare, (1, 1))])

    shop.has_merged(jobs[0], earlier)
    shop.has_merged(jobs[2], jobs[1])
    shop.start(earlier, jobs[1], jobs[3])
    assert shop.starts_nothing()


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_enqueue_in_merges_within_the_callers_transaction(shop, world, monkeypatch):
    monkeypatch.setitem(sqlite3.converters, "TEXT", bytearray)
    job = shop.unique.using(delay=HOUR).enqueue(7)
    with closing(sqlite3.connect(world.path, detect_types=sqlite3.PARSE_DECLTYPES)) as connection:
        connection.text_factory = bytes
        connection.row_factory = lambda *_: None
        shop.app.enqueue_in(connection, [shop.unique.prepare(7), shop.limited.prepare(1)])
        connection.rollback()
        assert shop.starts_nothing()

        jobs = shop.app.enqueue_in(connection, [shop.unique.prepare(7), *map(shop.limited.prepare, (1, 1))])
        connection.commit()
        assert connection.text_factory is bytes

    assert jobs[0].id == job.id
    shop.start(job, jobs[1])
    assert shop.starts_nothing()


@pytest.mark.parametrize("task", ["unique", "limited"])
def test_a_key_is_free_after_every_outcome_and_a_replay_waits_for_it(shop, task):
    task = getattr(shop, task)
    job = dead = task.enqueue(7)
    delivery = shop.start(job)
    for outcome in (Dead("failed", ""), Done(), Cancelled(), None):
        following = task.enqueue(7)
        shop.until(lambda: shop.app.broker.gate.blockers(following.id))  # noqa: B023
        shop.end(job, outcome or retry(delivery, HOUR))
        job, delivery = following, shop.start(following)
        assert delivery.message.attempt == 1

    shop.until(lambda: shop.app.control.replay(dead.id) == 1)

    assert shop.starts_nothing()
    shop.end(job)
    assert shop.start(dead)


def test_a_job_that_is_given_back_keeps_its_place(shop):
    job, _ = shop.limited.enqueue(7), shop.limited.enqueue(7)
    shop.start(job)
    other = shop.consume()

    shop.end(job, Released())
    shop.start(job, on=other)
    shop.stop(other)

    assert shop.start(job).message.attempt == 1
    assert shop.starts_nothing()


@shared
def test_a_key_is_free_when_its_worker_is_killed(shop, world):
    first = shop.limited.using(queue="other").enqueue(7)
    remote = RemoteConsumer(world.url, shop.app.namespace, ["other"], limit=1)
    try:
        assert [each.message.id for each in remote.receive(1)] == [first.id]
        second = shop.limited.enqueue(7)
        assert shop.starts_nothing()
    finally:
        remote.kill()

    shop.start(second)
    other = shop.consume("other")
    assert shop.starts_nothing(other)
    shop.end(second)
    assert shop.start(first, on=other).returns


def test_any_caller_cancels_the_waiting_job(shop):
    job, call = shop.unique.enqueue(7), shop.unique.enqueue(7)
    shop.has_merged(call, job)

    call.cancel()

    shop.has("unique")
    with pytest.raises(ResultCancelled):
        job.result(60)
    assert shop.start(shop.unique.enqueue(7))


def test_a_cancelled_job_counts_until_it_has_stopped(shop):
    running, cancelled, last = (shop.limited.enqueue(7) for _ in range(3))
    shop.start(running)

    cancelled.cancel()
    running.cancel()

    shop.until(shop.consumer.cancelled)
    shop.has("api", running=1, waiting=1)
    assert shop.starts_nothing()
    shop.end(running, Cancelled())
    assert shop.start(last)


def test_waiting_jobs_are_counted_found_and_purged_as_ready(shop):
    running = shop.limited.enqueue(7)
    shop.start(running)
    blocked, unique = shop.limited.using(tags={"n": 1}, headers={"h": 1}).enqueue(7), shop.unique.enqueue(7)
    delayed = shop.limited.using(delay=HOUR).enqueue(7)
    shop.has("api", running=1, waiting=1, delayed=1)
    shop.until(lambda: shop.app.broker.queues(["default"])[0].ready == 2)
    shop.until(lambda: found(shop.app, status="ready", tags={"n": 1}) == [blocked.id])
    shop.until(lambda: found(shop.app, status="delayed") == [delayed.id])
    assert (blocked.info().due, blocked.info().headers) == (None, {"h": 1})

    assert shop.app.control.purge("default") == 2

    shop.has("api", running=1, delayed=1)
    again = shop.unique.enqueue(7)
    assert shop.start(again).message.id != unique.id


def test_a_job_expires_while_its_key_is_full_and_takes_no_more_calls(shop):
    deaths = []
    shop.app.on_dead(name="alert")(lambda dead: deaths.append((dead.id, dead.reason)))
    running = shop.both.enqueue(7, 7)
    shop.start(running)
    expired = [shop.both.using(expires=PAST).enqueue(7, 7), shop.limited.using(expires=0.05).enqueue(7)]
    later = shop.both.enqueue(7, 7)

    got = receive(shop.consumer, 2)
    shop.consumer.receive(0)

    assert {each.message.id for each in got if each.message.expires < now_ms()} == {job.id for job in expired}
    shop.end(running)
    shop.start(later)
    shop.consumer.settle([(each, Released()) for each in got])
    shop.until(lambda: shop.app.drain() is not None and len(deaths) == 2)
    assert set(deaths) == {(job.id, "expired") for job in expired}


def test_a_delay_a_pause_and_a_queue_without_a_worker_block_no_key(shop):
    shop.app.queue("unserved")
    shop.app.control.pause("other")
    other = shop.consume("other")
    paused = shop.both.using(queue="other", priority=9).enqueue(7, 7)
    shop.limited.using(queue="unserved", priority=9).enqueue(7)
    shop.limited.using(delay=HOUR, priority=9).enqueue(7)
    shop.has_merged(shop.both.using(queue="other").enqueue(7, 7), paused)
    assert shop.starts_nothing(other)

    job = shop.limited.using(delay=0.02).enqueue(7)

    assert shop.start(job).message.due <= now_ms()
    shop.app.control.resume("other")
    assert shop.starts_nothing(other)
    shop.end(job)
    assert shop.start(paused, on=other)


@pytest.mark.parametrize("queues", [("other", "default"), ("default", "other")])
def test_a_merged_job_runs_in_any_queue_of_its_calls_that_has_a_worker(shop, queues):
    job, call = (shop.unique.using(queue=queue).enqueue(7) for queue in queues)
    shop.has_merged(call, job)

    delivery = shop.start(job)
    other = shop.consume("other")
    assert shop.starts_nothing(other)
    shop.end(job, retry(delivery, 0))
    again = shop.start(job, on=other)
    shop.end(job, Dead("failed", ""))

    assert (delivery.message.queue, again.message.queue) == ("default", "other")
    shop.until(lambda: ((info := job.info()).status, info.queue) == ("dead", "other"))
    shop.has("unique")


def test_a_pause_after_a_merge_does_not_hold_up_the_call_for_another_queue(shop):
    job = shop.unique.using(queue="other").enqueue(7)
    shop.has_merged(shop.unique.enqueue(7), job)

    shop.app.control.pause("other")

    assert shop.start(job).message.queue == "default"


@pytest.mark.parametrize("queues", [("other", "default"), ("default", "other")])
def test_a_merged_job_keeps_its_queue_on_a_worker_of_both(shop, queues):
    job, call = (shop.unique.using(queue=queue).enqueue(7) for queue in queues)
    shop.has_merged(call, job)

    drain_until(shop.app, "done", job)

    assert job.info().queue == queues[0]


def test_the_own_id_of_a_merged_call_leads_to_its_job(shop):
    app, job, call = shop.app, shop.unique.enqueue(7), shop.app.job("own")
    shop.unique.using(id="own").enqueue(7)
    shop.has_merged(call, job)
    shop.start(job)
    ending = app.broker.ledger.watch("own", is_ours=False)

    shop.end(job, Dead("failed", ""))

    assert ending.result(TIMEOUT).status == "dead"
    assert app.broker.ledger.find(["own"])["own"].id == job.id
    shop.until(lambda: list(app.broker.ledger.endings(["own"])) == ["own"])
    shop.until(lambda: app.control.replay("own") == 1)
    shop.has("unique", waiting=1)
    call.cancel()
    shop.has("unique")


def test_priority_decides_and_then_age(shop):
    jobs = [shop.limited.using(priority=priority).enqueue(7) for priority in (4, 0, 9, 4, 5, 9)]
    shop.has("api", waiting=6)

    for index in (2, 5, 4, 0, 3, 1):
        assert shop.start(jobs[index])
        shop.end(jobs[index])


def test_priority_and_age_decide_across_queues(app):
    runs = []
    app.queue("other")
    task = app.task(name="work", limit=API)(lambda number: runs.append(number))  # noqa: PLW0108
    for number, (queue, priority) in enumerate([("default", 4)] * 2 + [("other", 4)] + [("other", 9)] * 2):
        task.using(queue=queue, priority=priority).enqueue(number)

    until(lambda: app.drain() is not None and len(runs) == 5)

    assert runs == [3, 4, 0, 1, 2]


def test_a_full_key_delays_no_other_job_on_any_worker(shop):
    first, *_ = shop.app.enqueue_many(shop.limited.prepare(7) for _ in range(100))
    shop.start(first)
    other = shop.consume()

    shop.start(shop.limited.enqueue(8), shop.plain.enqueue(7), on=other)

    assert shop.starts_nothing(other)


def test_neither_gated_nor_plain_jobs_starve(shop):
    shop.app.enqueue_many(task.prepare(key) for task in (shop.plain, shop.limited) for key in range(300))
    shop.has("api", waiting=300)
    tasks = []

    while min(tasks.count("plain"), tasks.count("limited")) < 3:
        (delivery,) = receive(shop.consumer, 1)
        shop.consumer.settle([(delivery, Done())])
        tasks.append(delivery.message.task)
        shop.info("api")  # a round trip, in which the next delivery can arrive

    assert len(tasks) < 300
    assert shop.app.broker.capabilities.pushes_deliveries or tasks == ["limited", "plain"] * 3


def test_a_job_with_two_keys_holds_neither_while_it_waits_and_says_why(shop):
    unique = shop.both.enqueue(7, "a")
    shop.start(unique)
    job, limited = shop.both.enqueue(7, "b"), shop.limited.enqueue("b")
    shop.start(limited)
    gate = shop.app.broker.gate

    blockers = [
        Blocker(kind="unique", name="both", label="key=7", allowed=1, running=1, holders=[unique.id]),
        Blocker(kind="limit", name="api", label='note="b"', allowed=1, running=1, holders=[limited.id]),
    ]
    shop.until(lambda: (gate.blockers(job.id), gate.report().blocked) == (blockers, {"default": 1}))
    assert gate.blockers(unique.id) == gate.blockers("unknown") == []
    assert shop.info("api").busiest[0] == KeyInfo(label='key="b"', running=1, waiting=1, holders=[limited.id])
    shop.end(unique)
    assert shop.starts_nothing()
    shop.end(limited)
    assert shop.start(job)


def test_a_number_set_by_hand_wins_over_the_newest_worker_which_wins_over_the_job(shop):
    gate, jobs = shop.app.broker.gate, [shop.limited.enqueue(7) for _ in range(6)]
    shop.start(jobs[0])
    shop.consume("other", api=3)
    shop.until(lambda: shop.info("api").allowed == 3)
    newest = shop.consume("other", api=2)
    shop.until(lambda: shop.info("api").allowed == 2)
    shop.start(jobs[1])
    assert shop.starts_nothing()
    shop.stop(newest)
    shop.start(jobs[2])

    gate.override("api", 5)
    shop.consume("other", api=4)

    shop.start(*jobs[3:5])
    shop.until(lambda: ((info := shop.info("api")).allowed, info.declared, info.is_set_by_hand) == (5, 4, True))
    until(lambda: gate.overrides() == {"api": 5})
    gate.override("api", None)
    shop.until(lambda: shop.info("api").allowed == 4)
    shop.end(jobs[0])
    assert shop.starts_nothing()


def test_a_private_key_is_shown_nowhere(shop):
    secret = shop.app.task(name="secret", unique=True, limit=API.by("key"), private=True)(work)
    delivery = shop.start(secret.enqueue("hunter2"))
    waiting = secret.enqueue("hunter2")
    shop.has("api", running=1, waiting=1)
    broker = shop.app.broker

    shown = repr([broker.gate.report(), broker.gate.blockers(waiting.id), life(broker, waiting.id, bool)])

    assert "hunter2" not in shown + repr(delivery.message.headers)
    assert delivery.message.headers["dibs-keys"]["unique"] not in shown


def test_jobs_without_keys_wait_for_them_and_lose_no_attempt(shop):
    running = shop.unique.enqueue(7)
    shop.start(running)
    invalid = {"dibs-keys": {"limit": "api", "running": 0}}
    sent = [message("default", b'{"kwargs": {"key": 7}}', task="unique", headers=each) for each in ({}, invalid)]
    shop.app.broker.send(sent)

    runner = make_runner(shop.app)
    shop.consumer.settle([(each, runner.begin(each.message)) for each in receive(shop.consumer, 2)])

    shop.has("unique", running=1, waiting=2)
    assert shop.info("unique").late_tasks == ["unique"]
    assert shop.starts_nothing()
    shop.end(running)
    jobs = [shop.app.job(each.id) for each in sent]
    drain_until(shop.app, "done", *jobs)
    assert [(job.info().attempt, len(job.info().runs)) for job in jobs] == [(1, 1), (1, 1)]


@pytest.mark.usefixtures("patient_drain")
def test_drain_runs_all_waiting_jobs(app):
    runs = []
    task = app.task(name="work", unique=True, limit=API)(lambda key: runs.append(key) or key)
    jobs = [task.enqueue(key) for key in (1, 2, 1, 3)]

    app.drain()

    assert runs == [1, 2, 3]
    assert [job.result(60) for job in jobs] == [1, 2, 1, 3]


@shared
def test_namespaces_share_neither_keys_nor_numbers(shop, world):
    with closing(Dibs(world.url, namespace=f"{shop.app.namespace}x")) as app, closing(Shop(app)) as other:
        shop.app.broker.gate.override("api", 5)
        ours, theirs = shop.both.enqueue(7, 7), other.both.enqueue(7, 7)
        other.limited.enqueue(7)

        shop.start(ours)
        other.start(theirs)

        assert other.starts_nothing()
        other.has("api", running=1, waiting=1)


@shared
@pytest.mark.parametrize("is_source", [True, False])
def test_move_carries_waiting_jobs_and_numbers_and_merges_nothing(shop, tmp_path, is_source):
    with closing(Dibs(f"sqlite:///{tmp_path}/other.db", namespace=shop.app.namespace)) as app:
        other = Shop(app)
        source, target = (shop, other) if is_source else (other, shop)
        source.app.broker.gate.override("api", 2)
        there, unique = target.unique.enqueue(7), source.unique.enqueue(7)
        limited = [source.limited.enqueue(7) for _ in range(3)]
        delayed = source.limited.using(delay=HOUR).enqueue(7)
        due = life(source.app.broker, delayed.id, bool).due
        until(source.app.broker.gate.overrides)
        source.has("api", waiting=3, delayed=1)

        Mover(source.app.broker, target.app.broker, types={}, on_doubt=print, on_progress=print).run(["default"])

        source.has("api")
        target.has("api", waiting=3, delayed=1)
        target.start(there, *limited[:2])
        assert target.starts_nothing()
        target.end(there)
        target.start(unique)
        until(lambda: [each.due for each in target.app.jobs(status="delayed").jobs] == [due])


@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
@pytest.mark.usefixtures("patient_drain")
def test_without_a_ledger_limits_work_and_unique_is_refused(world):
    with closing(Dibs(f"{world.url}?ledger=off", namespace=world.namespace)) as app:
        app.task(name="limited", limit=API)(work).enqueue(1, 2)
        assert app.drain() == [Done(b"2")]
        unique = app.task(name="unique", unique=True)(work)

        with pytest.raises(BadOption, match="ledger=off"):
            unique.enqueue(1)
        with pytest.raises(BadOption, match="ledger=off"):
            app.drain()


@pytest.mark.parametrize("task", ["plain", "limited"])
def test_the_on_dead_jobs_of_a_death_are_delivered(shop, task):
    dying, alerts = getattr(shop, task).enqueue(7), (message("default"), message("default"))
    shop.start(dying)

    shop.end(dying, Dead("failed", "boom", follow_ups=alerts))

    shop.start(*alerts)
