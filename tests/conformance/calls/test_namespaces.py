"""Apps that share a broker see and change only their own jobs."""

from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, UnknownJob
from dibs.model.message import new_id
from tests.conformance.asking import drain_until
from tests.support.waiting import until

on_databases = pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)


def fail(order):
    raise ValueError(order)


@pytest.fixture
def open_app(shared_world):
    with ExitStack() as stack:

        def open_app(namespace="", queue=None, **options):
            app = stack.enter_context(closing(Dibs(shared_world.url, namespace=namespace)))
            if queue is not None:
                app.task(name=f"{namespace}:{queue}", queue=queue, tags="order", retries=0, **options)(fail)
            return app

        yield open_app


def enqueue(app, **options):
    [task] = app.tasks.values()
    return task.using(**options).enqueue(7)


def bury(app):
    job = enqueue(app)
    drain_until(app, "dead", job)
    until(app.control.dead)
    return job


def test_a_namespace_leaves_the_dead_letters_of_a_longer_one_alone(open_app):
    name = f"t{new_id()[-12:]}"
    outer, inner = open_app(name, "default"), open_app(f"{name}.eu", "default")
    ours, theirs = bury(outer), bury(inner)

    assert [job.id for job in outer.jobs(tags={"order": 7}).jobs] == [ours.id]
    assert outer.control.drop(all=True) == 1
    assert [letter.id for letter in inner.control.dead()] == [theirs.id]


@on_databases
def test_an_app_without_a_namespace_reads_nothing_of_a_namespace(open_app):
    shop, billing = open_app("", "default"), open_app("billing", "default", unique="order")
    ours, theirs = bury(shop), bury(billing)
    enqueue(billing)
    ledger = shop.broker.ledger

    assert [job.id for job in shop.jobs().jobs] == [ours.id]
    assert [job.id for job in shop.jobs(status="dead", tags={"order": 7}).jobs] == [ours.id]
    assert [letter.id for letter in shop.control.dead()] == [ours.id]
    assert [queue.name for queue in shop.control.queues()] == ["default"]
    assert (ledger.queues(), ledger.tasks(), ledger.backlog().counts) == ({"default"}, {":default"}, {})
    assert {minute.queue for minute in ledger.minutes(0)} == {"default"}
    assert [run.id for run in ledger.runs(0, limit=9).runs] == [ours.id]
    assert [failure.id for failure in ledger.failures(limit=9)] == [ours.id]
    assert ledger.find([ours.id, theirs.id]).keys() == ledger.endings([ours.id, theirs.id]).keys() == {ours.id}
    assert shop.broker.gate.report().limits == []
    with pytest.raises(UnknownJob):
        shop.job(theirs.id).info()
    with pytest.raises(UnknownJob):
        shop.job(theirs.id).result(timeout=30)


@on_databases
def test_an_app_without_a_namespace_changes_nothing_of_a_namespace(open_app):
    shop, billing = open_app("", "default"), open_app("billing", "default")
    dead, waiting = bury(billing), enqueue(billing, id="order-7")

    assert shop.broker.cancel(["order-7"]) == {"order-7": "unknown"}
    assert shop.control.replay(all=True) == shop.control.replay(dead.id) == shop.control.drop(all=True) == 0
    assert (dead.status(), waiting.status()) == ("dead", "ready")


@on_databases
def test_a_queue_that_a_call_names_is_reached(open_app):
    shop, dead = open_app(), bury(open_app("billing", "default"))

    assert [job.id for job in shop.jobs(queue="billing.default").jobs] == [dead.id]
    assert [queue.name for queue in shop.control.queues("billing.default")] == ["billing.default"]
    assert shop.control.drop(queue="billing.default", all=True) == 1


@on_databases
@pytest.mark.parametrize("namespace", ["", "shop"])
def test_a_queue_with_a_dot_stays_with_the_app_that_declared_it(open_app, namespace):
    dead = bury(open_app(namespace, "mail.high"))
    script, stranger = open_app(namespace), open_app(f"{namespace}.mail".lstrip("."))

    assert script.job(dead.id).status() == "dead"
    assert [letter.id for letter in script.control.dead()] == [dead.id]
    assert [job.id for job in stranger.jobs().jobs] == [dead.id]  # its queue "high" has the same stored name
