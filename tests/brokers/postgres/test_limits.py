"""Limits while several workers claim at once. The conformance suite holds their rules."""

import threading
from collections import Counter

import pytest

from dibs import Done, Limit, Released
from dibs.brokers.postgres.tables.job_table import PostgresJobTable
from tests.brokers.postgres.gate_races import ids, open_shop_fixture, race_fixture  # noqa: F401
from tests.support.waiting import receive, until


def test_no_key_exceeds_its_limit_while_workers_compete(open_shop, race):
    shop = open_shop()
    calls = [shop.limited.using(queue=queue).prepare(n % 3) for n in range(45) for queue in ("default", "other")]
    left = set(ids(shop.app.enqueue_many(calls)))
    running, peaks, lock = Counter(), Counter(), threading.Lock()

    def keys_of(deliveries):
        return Counter(each.message.json()["args"][0] for each in deliveries)

    def work(consumer):
        held = []
        while left:
            got = receive(consumer, 2, within=0.02)
            with lock:
                running.update(keys_of(got))
                peaks.update(running - peaks)
                running.subtract(keys_of(held))
                for job_id in ids(got):
                    left.remove(job_id)
            consumer.settle([(each, Done(None)) for each in held])
            held = got
        with lock:
            running.subtract(keys_of(held))
        consumer.settle([(each, Done(None)) for each in held])

    consumers = [shop.consume(queue, api=2) for queue in ("default", "other") * 2]
    list(race.threads.map(work, consumers))

    assert set(peaks) == {0, 1, 2}
    assert max(peaks.values()) <= 2


def test_workers_that_claim_at_once_obey_limits_in_opposite_orders(open_shop, race):
    shop, limits = open_shop(), (Limit("each", running=1).by("key"), Limit("all", running=3), Limit("fast", rate=900))
    tasks = shop.task("forth", limit=limits), shop.task("back", limit=limits[::-1], queue="other")
    left = set(ids(shop.app.enqueue_many(task.prepare(n % 5) for n in range(30) for task in tasks)))
    running, moments, lock = {}, [], threading.Lock()

    def work(consumer):
        held = []
        while left or held:
            got = receive(consumer, 2, within=0.02)
            with lock:
                running.update({each.message.id: each.message.json()["args"][0] for each in got})
                moments.append(list(running.values()))
                for job_id in ids(held):
                    del running[job_id]
                    left.remove(job_id)
            consumer.settle([(each, Done(None)) for each in held])
            held = got

    list(race.threads.map(work, [shop.consume(queue, each=1, all=3) for queue in ("default", "other") * 2]))

    assert all(len(set(keys)) == len(keys) <= 3 for keys in moments)


@pytest.mark.parametrize("shared", [Limit("shared", running=1), Limit("shared", rate=1, per=3600)])
def test_a_claim_that_loses_a_further_limit_after_its_choice_uses_none(open_shop, race, shared):
    shop, hourly = open_shop(), Limit("hourly", rate=1, per=3600).by("key")
    shop.task("forth", limit=(hourly, shared)).enqueue("a")
    early = shop.task("back", limit=(shared, hourly), queue="other").enqueue("b")
    other = shop.consume("other")

    with race.stopped(lambda: shop.consumer.receive(1), before="lock_keys") as claim:
        shop.start(early, on=other)

    assert claim.result() == []
    assert shop.start(shop.task("single", limit=hourly).enqueue("a"))


def test_a_claim_counts_the_holders_again_after_its_choice(open_shop, race):
    shop = open_shop()
    late, early = shop.limited.enqueue("key"), shop.limited.using(queue="other").enqueue("key")
    other = shop.consume("other")

    with race.stopped(lambda: shop.consumer.receive(1), before="lock_keys") as claim:
        shop.start(early, on=other)

    assert claim.result() == []
    shop.end(early)
    assert shop.start(late)


def test_a_frozen_claim_keeps_its_key_and_stops_no_other_job(open_shop, race):
    shop = open_shop()
    frozen = shop.limited.using(queue="other").enqueue("key")
    same_key, other_key, plain = shop.limited.enqueue("key"), shop.limited.enqueue("free"), shop.plain.enqueue(1)
    other = shop.consume("other")

    with race.stopped(lambda: other.receive(1), before="make_durable") as claim:
        got = receive(shop.consumer, 1) + receive(shop.consumer, 1)
        assert shop.starts_nothing()

    assert sorted(ids(got)) == sorted(ids([other_key, plain]))
    assert ids(claim.result()) == [frozen.id]
    assert shop.starts_nothing()
    other.settle([(claim.result()[0], Done(None))])
    assert shop.start(same_key)


def test_a_job_that_another_worker_has_taken_since_the_choice_does_not_start_twice(open_shop, race):
    shop = open_shop()
    first, second, other = shop.limited.enqueue(1), shop.limited.enqueue(1), shop.consume(api=5)

    with race.stopped(lambda: shop.consumer.receive(1), before="lock_keys") as claim:
        shop.start(first, on=other)

    assert ids(claim.result() or receive(shop.consumer, 1)) == [second.id]


def test_the_bookmarks_miss_no_job_that_commits_late_or_is_given_back(open_shop, race):
    shop, slow = open_shop(), open_shop()
    released = shop.limited.enqueue(0)
    shop.start(released)

    with race.stopped(lambda: slow.limited.enqueue(1), before="store_bodies", of=PostgresJobTable) as late:
        for key in (2, 3):
            shop.start(shop.limited.enqueue(key))
    shop.start(late.result())
    shop.end(released, Released())

    assert shop.start(released)


def test_a_crash_of_the_server_frees_no_key(open_shop, postgres_world):
    shop = open_shop()
    shop.app.enqueue_many([shop.limited.prepare(1), shop.plain.prepare(1)])
    assert len(shop.consumer.receive(2)) == 2

    postgres_world.node.kill()
    postgres_world.node.start()

    assert postgres_world.sql("SELECT state FROM dibs.dibs_jobs WHERE task = 'limited'") == [(2,)]


def test_a_connection_that_outlasted_a_crash_starts_no_limited_job(open_shop, postgres_world):
    shop = open_shop()
    shop.start(shop.limited.enqueue(1))
    job = shop.limited.enqueue(2)

    postgres_world.sql("TRUNCATE dibs.dibs_sessions")  # as a crash does, unnoticed behind a pooler

    assert shop.consumer.receive(1) == []
    assert shop.start(job, on=shop.consume())


def test_a_row_that_a_claim_could_not_remove_is_removed_later(open_shop, postgres_world):
    shop = open_shop()
    job = shop.limited.enqueue(1)
    with postgres_world.connect() as rival, rival.transaction():
        rival.execute("SELECT FROM dibs.dibs_waiting FOR UPDATE")
        shop.start(job)

    until(lambda: not shop.consumer.receive(1) and not postgres_world.sql("SELECT FROM dibs.dibs_waiting"))

    assert shop.counts("api") == (1, 0, 0)
