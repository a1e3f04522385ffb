"""A waiting job follows only the workers that consume its queue, on every broker."""

from contextlib import closing

import pytest

from dibs import Limit, Unique
from dibs.brokers.reconciling import MergeGuard
from dibs.brokers.sql.reconciling import reconciler
from dibs.model.keys import read_keys
from tests.conformance.deploying import HOUR, Deployments, block, ids
from tests.support.waiting import until

OLD, A, B = (Limit(name, running=100) for name in ("old", "a", "b"))
BOOKS = Limit("books", ordered=True)


@pytest.fixture
def shop(app, monkeypatch):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    app.queue("gpu-*")
    with closing(Deployments(app)) as made:
        yield made


def enqueue(shop, *queues, **options):
    task = shop.produce(**options)
    jobs = [task.using(queue=f"gpu-{queue}").enqueue(7, number) for number, queue in enumerate(queues)]
    shop.catch_up()
    return jobs


def deploy(shop, queues, **options):
    return shop.deploy(queues=[f"gpu-{queue}" for queue in queues], **options)


def settle(*workers, condition=lambda: True):
    """Let these workers work until the condition holds, and none has a pass."""

    def step():
        for worker in workers:
            worker.step()
        return condition() and all(worker.reconciler.is_caught_up for worker in workers)

    until(step)


def waiting(shop, *limits):
    return [shop.counts(name)[1] for name in limits]


def enqueue_entry(*workers):
    return [job.id for worker in workers for batch in worker.batches for job in batch]


def test_each_queue_follows_its_own_worker_also_if_that_starts_later(shop):
    first, second, unserved = enqueue(shop, *"abc", limit=OLD)

    a = deploy(shop, "a", limit=A).catch_up()
    assert (enqueue_entry(a), waiting(shop, "old", "a")) == ([first.id], [2, 1])
    b = deploy(shop, "b", limit=B)
    settle(a, b)
    assert (enqueue_entry(a, b), waiting(shop, "old", "a", "b")) == ([first.id, second.id], [1, 1, 1])
    c = deploy(shop, "c", limit=B, tags="key")
    settle(a, b, c)

    assert enqueue_entry(a, b, c) == [first.id, second.id, unserved.id]
    assert [worker.reconciler.standing.overruled for worker in (a, b, c)] == [{}] * 3


def test_a_queue_gets_the_tags_that_another_queue_got_before_its_worker_started(shop):
    jobs = enqueue(shop, *"ab", limit=OLD)
    first = deploy(shop, "a", limit=OLD, tags="key").catch_up()
    assert enqueue_entry(first) == [jobs[0].id]

    second = deploy(shop, "b", limit=OLD, tags="key")
    settle(first, second)

    assert shop.start(jobs[1]).message.tags == {"key": "7"}


@pytest.mark.parametrize("option", [{"unique": "note"}, {"fair": "key"}, {"tags": "key"}, {"limit": BOOKS}], ids=min)
def test_the_option_of_another_queues_worker_changes_no_job(shop, option):
    jobs = enqueue(shop, *"aa", limit=A)
    a = deploy(shop, "a", limit=A).catch_up()

    b = deploy(shop, "b", **option)
    settle(a, b)

    message = shop.start(*jobs, on=a.consumer).message
    assert (b.batches, message.tags, read_keys(message.headers).limit) == ([], {}, "a")


def test_a_restart_of_one_machine_repeats_no_pass(shop):
    def know_each_other():
        return all(worker.reconciler.standing.elsewhere for worker in workers.values())

    enqueue(shop, *"ab", limit=OLD)
    workers = {"a": deploy(shop, "a", limit=A, other_tasks=["a"]).catch_up()}
    workers["b"] = deploy(shop, "b", limit=B, other_tasks=["b"])
    settle(*workers.values(), condition=know_each_other)

    for name, limit in [("a", A), ("b", B), ("b", B)]:
        stopped = workers.pop(name)
        stopped.reconciler.close()
        shop.stop(stopped.consumer)
        (other,) = workers.values()
        other.batches.clear()
        other.until(lambda other=other: not other.reconciler.standing.elsewhere)
        other.catch_up()
        workers[name] = deploy(shop, name, limit=limit, other_tasks=[name])
        settle(*workers.values(), condition=know_each_other)

        assert enqueue_entry(*workers.values()) == []


def test_a_new_order_holds_only_its_own_machine(shop):
    own = Limit("a", ordered=True)
    (running,) = enqueue(shop, "a", limit=own)
    jobs = [*block(shop, [7]), shop.produce(limit=BOOKS).enqueue(7)]
    shop.catch_up()
    a = deploy(shop, "a", limit=own).catch_up()
    b = shop.deploy(limit=BOOKS)
    batch = b.take()
    a.catch_up()

    shop.start(running, on=a.consumer)
    assert shop.starts_nothing(on=b.consumer)
    assert [each.held_limit for each in shop.app.broker.examine().unreconciled] == ["books"]
    b.store(batch)
    b.catch_up()
    assert shop.run(2) == ids(jobs)


def test_the_end_of_one_machines_pass_leaves_the_hold_of_the_other(shop):
    own = Limit("a", ordered=True)
    enqueue(shop, *"ab", limit=OLD)
    enqueue(shop, "a", limit=own)
    a = deploy(shop, "a", limit=own)
    b = deploy(shop, "b", limit=BOOKS)
    a.take()

    b.catch_up()

    assert [each.held_limit for each in shop.app.broker.examine().unreconciled] == ["a"]
    assert waiting(shop, "old", "a", "books") == [1, 1, 1]


def test_a_worker_is_overruled_only_in_the_queues_that_it_shares(shop):
    enqueue(shop, *"ab", limit=OLD)
    both = deploy(shop, "ab", limit=A).catch_up()

    newer = deploy(shop, "b", limit=B)
    settle(both, newer, condition=lambda: both.reconciler.standing.overruled)

    assert list(both.reconciler.standing.overruled) == [("sync", "gpu-b")]
    assert waiting(shop, "a", "b") == [1, 1]
    shop.stop(newer.consumer)
    both.until(lambda: waiting(shop, "a", "b") == [2, 0])


def test_an_outdated_producer_is_caught_up_by_the_worker_of_its_queue(shop):
    enqueue(shop, "c", limit=OLD)
    a, b = deploy(shop, "a", limit=A), deploy(shop, "b", limit=B)
    settle(a, b)

    enqueue(shop, *"abb", limit=OLD)

    settle(a, b, condition=lambda: waiting(shop, "old", "a", "b") == [1, 1, 2])


@pytest.mark.parametrize("unique", ["key", Unique(by="key", debounce=HOUR)], ids=["unique", "debounced"])
def test_a_worker_of_another_queue_disputes_no_merge(shop, unique):
    enqueue(shop, *"aabb", limit=A)
    b = deploy(shop, "b", limit=A).catch_up()

    a = deploy(shop, "a", limit=A, unique=unique, guard=MergeGuard(started=2**62))

    settle(a, b, condition=lambda: sum(shop.counts("a")) == 3)
    assert a.reconciler.standing.disputed == b.reconciler.standing.disputed == frozenset()
