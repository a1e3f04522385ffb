"""What only the SQL broker promises about reconciling: it reaches every waiting job, once, and in bounded batches."""

from contextlib import closing

import pytest

from dibs import Dibs, Limit, Released, RetryIn, Unique
from dibs.brokers.reconciling import BATCH_BYTES, BATCH_JOBS, MergeGuard
from dibs.brokers.sql.gate import parked_claim
from dibs.brokers.sql.reconciling import reconciler, scans
from dibs.model.keys import read_keys
from dibs.model.message import now_ms
from tests.conformance.deploying import HOUR, Deployments, ids
from tests.support.flow_tables import count_rows

BOOKS = Limit("books", ordered=True).by("key")
WIDE = Limit("wide", running=100)
pytestmark = pytest.mark.parametrize("world", ["sqlite", "postgres"], indirect=True)


@pytest.fixture
def shop(world):
    with closing(Dibs(world.url)) as app, closing(Deployments(app)) as made:
        yield made


def test_each_job_is_handed_over_once_although_workers_come_and_go(shop):
    task = shop.produce()
    jobs = shop.app.enqueue_many(task.prepare(number) for number in range(2 * BATCH_JOBS + 1))
    first = shop.deploy(limit=WIDE)
    first.store(first.take())
    shop.stop(first.consumer)

    second = shop.deploy(limit=WIDE).catch_up()
    third = shop.deploy(limit=WIDE).catch_up()

    batches = first.batches + second.batches + third.batches
    assert [len(batch) for batch in batches] == [BATCH_JOBS, BATCH_JOBS, 1]
    assert [job.id for batch in batches for job in batch] == ids(jobs)
    assert shop.counts("wide") == (0, len(jobs), 0)


def test_a_batch_is_bounded_by_bytes(shop):
    jobs = [shop.produce().enqueue(7, "x" * (BATCH_BYTES // 2)) for _ in range(3)]

    worker = shop.deploy(limit=WIDE).catch_up()

    assert [len(batch) for batch in worker.batches] == [2, 1]
    assert len(shop.start(*jobs).message.body) > BATCH_BYTES // 2


@pytest.mark.parametrize("is_taken", [False, True])
@pytest.mark.parametrize("has_keys", [False, True])
def test_a_plain_job_that_is_claimed_during_the_pass_is_not_overtaken(shop, has_keys, is_taken):
    jobs = [shop.produce(limit=limit).enqueue(7) for limit in (None, None, BOOKS)]
    worker = shop.deploy(limit=BOOKS)
    batch = worker.take() if is_taken else None
    claimed = shop.start_next()
    worker.store(batch or worker.take())
    assert shop.starts_nothing()

    shop.end(claimed, RetryIn(0, *worker.revise([claimed])) if has_keys else Released())

    worker.catch_up()
    assert shop.run(3) == ids(jobs)


def test_a_retry_goes_before_the_jobs_that_were_enqueued_after_it(shop):
    jobs = [shop.produce().enqueue(7) for _ in range(3)]
    shop.fail(shop.start_next(), 0)

    shop.deploy(limit=BOOKS).catch_up()

    assert shop.run(3) == ids(jobs)


def test_an_order_that_stays_is_not_held(shop):
    job = shop.produce(limit=BOOKS).enqueue(7)
    shop.deploy(limit=BOOKS).catch_up()

    shop.deploy(limit=BOOKS, tags="key").take()

    shop.start(job)


def test_a_delayed_job_keeps_its_time_until_it_is_retried(shop):
    job = shop.produce().using(delay=HOUR).enqueue(7)

    for limit in (WIDE, None, BOOKS):
        shop.deploy(limit=limit).catch_up()
        assert shop.starts_nothing()

    assert shop.app.broker.retry([job.id]) == [job.id]
    assert read_keys(shop.start(job).message.headers).limit == "books"


@pytest.mark.parametrize(("is_called_again", "newest"), [(False, b"third"), (True, b"fourth")])
def test_a_new_debounce_keeps_the_newest_arguments(shop, monkeypatch, is_called_again, newest):
    monkeypatch.setattr(scans, "BATCH_JOBS", 1)
    debounced = Unique(by="key", debounce=HOUR)
    job, *_ = [shop.produce().enqueue(7, note) for note in ("first", "second", "third")]
    worker = shop.deploy(unique=debounced, guard=MergeGuard(now_ms()))
    worker.store(worker.take())
    if is_called_again:
        shop.produce(unique=debounced).enqueue(7, "fourth")

    worker.catch_up()

    shop.app.broker.retry([job.id])
    assert newest in shop.start(job).message.body


def test_new_tags_can_be_searched_unless_the_job_is_private(shop):
    public, private = shop.produce().enqueue(7), shop.produce(private=True).enqueue(7)
    shop.produce()  # in the app that searches, the task is not private

    shop.deploy(tags="key", limit=WIDE.by("key")).catch_up()

    assert ids(shop.app.jobs(tags={"key": 7}).jobs) == [public.id]
    shop.start(public)
    assert read_keys(shop.start(private).message.headers).by_label == "private"


def test_an_old_worker_knows_that_it_is_overruled_when_it_gets_a_revised_job(shop, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", HOUR)
    job = shop.produce().enqueue(7)
    old = shop.deploy().catch_up()
    shop.deploy(limit=BOOKS).catch_up()

    shop.start(job, on=old.consumer)

    assert list(old.reconciler.standing.overruled) == [("sync", "default")]


def test_a_batch_is_dropped_if_a_newer_worker_has_come(shop):
    shop.produce().enqueue(7)
    old = shop.deploy(limit=WIDE)
    batch = old.take()
    shop.deploy().catch_up()

    old.store(batch)

    assert shop.counts("wide") == (0, 0, 0)


def test_a_worker_stops_waiting_for_a_pass_that_a_restore_has_removed(shop):
    shop.produce().enqueue(7)
    follower = shop.deploy(limit=WIDE)
    shop.deploy(limit=WIDE).take()
    follower.step()
    assert not follower.reconciler.is_caught_up

    with shop.app.broker._engine.session() as session, session.write():
        session.connection.execute("DELETE FROM dibs_passes")

    assert follower.catch_up().reconciler.is_caught_up


def test_a_job_that_a_pause_delays_during_its_batch_is_read_again(shop):
    job = shop.produce().enqueue(7)
    worker = shop.deploy(tags="key")
    batch = worker.take()
    shop.app.control.pause_task("sync")

    worker.store(batch)

    worker.catch_up()
    assert job.info().tags == {"key": "7"}


def test_the_end_of_a_pass_leaves_the_hold_of_another_queue(shop):
    other = Limit("other", ordered=True)
    shop.produce(limit=BOOKS).enqueue(7)
    held = shop.deploy(limit=BOOKS)
    held.take()

    shop.deploy(limit=other, queues=["other"]).catch_up()

    assert shop.starts_nothing(on=held.consumer)


def test_the_rows_of_queues_go_when_the_deployment_is_over(shop, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    shop.produce().enqueue(7)
    old = shop.deploy(queues=["default", "other"]).catch_up()
    new = shop.deploy(limit=WIDE, queues=["default", "other"]).catch_up()

    shop.stop(old.consumer)

    new.until(lambda: count_rows(shop, "dibs_passes") == [1])


def test_a_worker_notices_another_that_came_and_went_between_two_checks(shop, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    shop.produce(limit=WIDE).using(delay=HOUR).enqueue(7)
    staying = shop.deploy(limit=WIDE).catch_up()
    visitor = shop.deploy().catch_up()

    visitor.reconciler.close()
    shop.stop(visitor.consumer)

    staying.until(lambda: shop.counts("wide") == (0, 0, 1))


def test_a_claim_takes_a_bounded_number_of_limited_jobs(shop):
    task = shop.produce(limit=(limit := Limit("vast", running=1000)))
    shop.app.enqueue_many(task.prepare(number) for number in range(parked_claim.MOST_PARKED + 3))
    consumer = shop.deploy(limit=limit).catch_up().consumer
    consumer.use_groups()

    assert [len(consumer.receive(1000)), consumer.timeout(), len(consumer.receive(1000))] == [
        parked_claim.MOST_PARKED,
        0,
        3,
    ]
