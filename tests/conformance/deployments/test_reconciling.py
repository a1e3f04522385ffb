"""Waiting jobs follow a changed declaration, on every broker. Only SQL also reaches the jobs without keys."""

from contextlib import closing

import pytest

from dibs import Done, Limit, Released, Unique
from dibs.brokers.reconciling import MergeGuard
from dibs.brokers.sql.reconciling import reconciler
from dibs.model.keys import read_keys
from tests.conformance.deploying import HOUR, SLOW, Deployments, block, ids
from tests.support.waiting import TIMEOUT, until

WIDE = Limit("wide", running=100)
BOOKS = Limit("books", ordered=True).by("key")


@pytest.fixture
def shop(app, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    with closing(Deployments(app)) as made:
        yield made


@pytest.mark.parametrize("options", [{}, {"limit": WIDE}, {"limit": SLOW.by("key")}, {"fair": "key"}])
def test_a_removed_rate_frees_its_jobs_as_they_are(shop, options):
    jobs = block(shop, range(3), priority=7)

    worker = shop.deploy(**options).catch_up()

    after = shop.start(*jobs).message
    (before,) = [each for each in worker.batches[0] if each.id == after.id]
    assert (after.attempt, after.priority, after.enqueued, after.body) == (1, 7, before.enqueued, before.body)


def test_a_new_order_follows_the_time_of_enqueue(shop):
    jobs = [shop.produce(limit=limit).enqueue(7) for limit in (WIDE, BOOKS, WIDE, BOOKS)]
    shop.catch_up()

    shop.deploy(limit=BOOKS).catch_up()

    assert shop.run(4) == ids(jobs)


def test_a_hold_stops_only_its_limit_and_ends_with_its_worker(shop):
    other = shop.consumer
    block(shop, [7])
    newer = shop.produce(limit=BOOKS).enqueue(7)
    worker = shop.deploy(limit=BOOKS)
    worker.take()

    shop.start(shop.limited.enqueue(1), shop.plain.enqueue(1), on=other)
    assert shop.starts_nothing(on=other)
    assert [(each.task, each.held_limit) for each in shop.app.broker.examine().unreconciled] == [("sync", "books")]
    shop.stop(worker.consumer)

    shop.start(newer, on=other)


def test_a_removed_order_frees_its_jobs_and_those_of_other_tasks(shop):
    task = shop.produce(limit=BOOKS)
    jobs = [task.enqueue(7), task.enqueue(7), shop.task("other", limit=BOOKS).enqueue(7)]
    shop.catch_up()

    shop.deploy().catch_up()

    shop.start(*jobs)


def test_duplicates_of_a_new_unique_key_merge_and_every_id_leads_to_the_result(shop):
    task = shop.produce(unique=True)
    first, second = task.enqueue(7, "a"), task.enqueue(7, "b")
    call = task.using(id="call").enqueue(7, "b")
    shop.catch_up()
    awaited = shop.app.broker.ledger.watch(second.id, is_ours=True)

    shop.deploy(unique="key").catch_up()

    shop.start(first)
    shop.end(first, Done(b"42"))
    assert awaited.result(TIMEOUT).status == "done"
    assert [job.result(timeout=TIMEOUT) for job in (second, call, shop.app.job("call"))] == [42] * 3
    assert shop.starts_nothing()


@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [
        (None, "key", b"first"),
        (None, Unique(by="key", debounce=HOUR), b"third"),
        (Unique(by=("key", "note"), debounce=HOUR), Unique(by="key", debounce=HOUR), b"third"),
    ],
    ids=["unique", "debounced", "narrowed"],
)
def test_duplicates_merge_when_the_old_worker_has_left(shop, before, after, kept):
    old = shop.deploy(limit=WIDE, unique=before).catch_up()
    task = shop.produce(limit=WIDE, unique=before)
    job, *_ = [task.enqueue(7, note) for note in ("first", "second", "third")]
    until(lambda: sum(shop.counts("wide")) == 3)
    new = shop.deploy(limit=WIDE, unique=after, guard=MergeGuard(started=0)).catch_up()
    assert sum(shop.counts("wide")) == 3

    shop.stop(old.consumer)

    new.until(lambda: sum(shop.counts("wide")) == 1)
    new.catch_up()
    shop.app.broker.retry([job.id])
    assert kept in shop.start(job).message.body


def test_a_removed_debounce_ends_the_wait(shop):
    job = shop.produce(unique=Unique(by="key", debounce=HOUR)).enqueue(7)
    shop.catch_up()

    shop.deploy().catch_up()

    shop.start(job)


def test_a_job_that_changed_after_it_was_taken_is_skipped(shop):
    task = shop.produce(limit=WIDE)
    running, cancelled = task.enqueue(1), task.enqueue(2)
    shop.catch_up()
    worker = shop.deploy()
    batch = worker.take()
    cancelled.cancel()
    shop.has("wide", waiting=1)
    shop.start(running)

    worker.store(batch)

    worker.catch_up()
    shop.has("wide", running=1)
    assert shop.starts_nothing()


def test_only_the_newest_declaration_counts_until_its_worker_stops(shop):
    (job,) = block(shop, [7])
    old = shop.deploy(limit=SLOW).catch_up()
    canary = shop.deploy(limit=WIDE).catch_up()
    stranger = shop.deploy("unrelated").catch_up()
    old.until(lambda: ("sync", "default") in old.reconciler.standing.overruled)
    old.catch_up()
    shop.has("wide", waiting=1)

    shop.stop(canary.consumer)

    old.until(lambda: shop.counts("export") == (0, 1, 0))
    assert (stranger.batches, job.info().attempt) == ([], 1)


def test_the_jobs_of_an_outdated_producer_are_caught_up(shop):
    block(shop, [])
    worker = shop.deploy().catch_up()

    job = shop.produce(limit=SLOW).enqueue(7)

    worker.store(worker.take())
    assert read_keys(shop.start(job).message.headers) is None


def test_a_job_that_ran_during_the_pass_is_caught_up(shop):
    task = shop.produce(limit=SLOW)
    shop.start(job := task.enqueue(7))
    shop.catch_up()
    worker = shop.deploy().catch_up()

    shop.end(job, Released())

    worker.store(worker.take())
    shop.start(job)


def test_a_paused_task_stays_paused(shop):
    first, _, other = block(shop, [7, 7, 8])
    shop.app.control.pause_task("sync")

    shop.deploy(unique="key").catch_up()

    assert shop.starts_nothing()
    shop.app.control.resume_task("sync")
    shop.start(first, other)


def test_members_of_a_flow_get_keys_but_do_not_merge(shop):
    task = shop.produce(limit=SLOW)
    last = shop.plain.enqueue([task.prepare(7, number).output for number in range(3)])
    shop.has("export", waiting=3)

    shop.deploy(unique="key").catch_up()

    assert shop.run(4)[-1] == last.id


def test_retry_ends_a_debounce_and_names_only_the_jobs_that_it_changed(shop):
    (blocked,) = block(shop, [7])
    debounced = shop.task("index", unique=Unique(by="key", debounce=HOUR)).enqueue(7)
    shop.catch_up()

    assert shop.app.broker.retry([blocked.id, debounced.id, "unknown"]) == [debounced.id]

    shop.start(debounced)
