"""Jobs that wait while a deployment changes their task's limit, queue or name."""

from contextlib import closing

import pytest

from dibs import Limit
from dibs.app import make_runner
from dibs.client.state import state_of
from dibs.execution.run import Call
from dibs.model.keys import read_keys
from tests.conformance.gated import API, Shop, work
from tests.support.waiting import receive, until

pytestmark = pytest.mark.rules


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def deploy(shop, name, **options):
    """Replace a task, and return the runner of an executor with the new code."""
    del shop.app.tasks[name]
    state_of(shop.app).gating.limits.clear()
    shop.app.task(name=name, **options)(work)
    return make_runner(shop.app)


def start(shop, runner, count):
    """Act as a worker until `count` jobs run at the same time, and return their messages."""
    running = []
    while len(running) < count:
        (delivery,) = receive(shop.consumer, 1)
        if isinstance(begun := runner.begin(delivery.message), Call):
            running.append(delivery.message)
        else:
            shop.consumer.settle([(delivery, begun)])
    return running


@pytest.mark.parametrize("by_hand", [None, 1])
def test_a_removed_limit_holds_no_job_back(shop, by_hand):
    jobs = [shop.limited.enqueue(1) for _ in range(3)]
    shop.app.broker.gate.override("api", by_hand)

    running = start(shop, deploy(shop, "limited"), 3)

    assert {(each.id, each.attempt) for each in running} == {(job.id, 1) for job in jobs}
    assert shop.counts("api")[1] == 0


def test_jobs_keep_their_unique_key_when_their_limit_is_removed(shop):
    for key in (1, 2):
        shop.both.enqueue(key, "same")

    running = start(shop, deploy(shop, "both", unique="key"), 2)

    assert [(bool(keys.unique), keys.limit) for keys in (read_keys(each.headers) for each in running)] == [
        (True, "")
    ] * 2


# On RabbitMQ, a requeued job with the higher number can start ahead of a job that still has the lower one.
@pytest.mark.parametrize(
    ("world", "name"),
    [
        ("memory", "api"),
        ("sqlite", "api"),
        ("postgres", "api"),
        ("memory", "renamed"),
        ("sqlite", "renamed"),
        ("postgres", "renamed"),
        ("rabbitmq", "renamed"),
    ],
    indirect=["world"],
)
def test_jobs_get_the_limit_of_a_task_that_was_loaded_without_declaring_it(shop, name):
    for _ in range(2):
        shop.limited.enqueue(1)

    start(shop, deploy(shop, "limited", limit=Limit(name, running=2).by("key")), 2)
    shop.app.tasks["limited"].enqueue(1)

    shop.has(name, running=2, waiting=1)
    assert shop.info(name).late_tasks == []


@pytest.mark.parametrize("limit", [None, Limit("own", running=3), API.by("key")], ids=["none", "another", "by"])
def test_jobs_follow_a_task_that_changes_its_part_in_a_declared_limit(shop, limit):
    shop.consume("other", api=1)
    shop.until(lambda: shop.find("api"))
    shared = shop.app.task(name="shared", limit=API)(work)
    jobs = [shared.enqueue(key) for key in range(3)]

    running = start(shop, deploy(shop, "shared", limit=limit), 3)

    assert {(each.id, each.attempt) for each in running} == {(job.id, 1) for job in jobs}


def test_drain_frees_the_jobs_of_a_removed_rate(shop):
    deploy(shop, "limited", limit=Limit("daily", rate=1, per=86_400))
    shop.app.tasks["limited"].enqueue(0)
    until(shop.app.drain)
    jobs = [shop.app.tasks["limited"].enqueue(key) for key in (1, 2)]

    deploy(shop, "limited")

    until(lambda: shop.app.drain() is not None and all(job.status() == "done" for job in jobs))


@pytest.mark.parametrize("world", ["memory"], indirect=True)
def test_two_versions_do_not_requeue_a_job_forever(shop):
    shop.limited.enqueue(1)
    versions = [deploy(shop, "limited"), deploy(shop, "limited", limit=API)]

    for requeues in range(20):
        (delivery,) = receive(shop.consumer, 1)
        if isinstance(begun := versions[requeues % 2].begin(delivery.message), Call):
            break
        shop.consumer.settle([(delivery, begun)])

    assert requeues == 6


def test_a_stranded_job_holds_back_no_call_of_its_moved_or_renamed_task(shop):
    stranded = shop.unique.using(queue="other").enqueue(7)
    shop.both.using(queue="other").enqueue(7)
    renamed = shop.app.task(name="renamed", unique="key", limit=API.by("note"))(work).enqueue(7)

    shop.has_merged(shop.unique.enqueue(7), stranded)

    assert shop.start(stranded, renamed).message.queue == "default"
