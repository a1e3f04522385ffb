"""The oldest waiting job, paused keys and stalled flows, and the forecast's cause, on every broker."""

from contextlib import closing

import pytest

from dibs import Dead, Dibs, Limit
from dibs.model.message import now_ms
from dibs.operations.reports.stuck import Stuck
from tests.conformance.asking import snapshot
from tests.conformance.flowing import Mill
from tests.conformance.gated import Shop, work
from tests.support.limited_jobs import HOUR, WEB, pause_key, stuck
from tests.support.waiting import job, until


@pytest.fixture
def shop(app):
    with closing(Shop(app)) as made:
        yield made


def oldest(app):
    found = stuck(app).oldest
    return found and found.id


def forecast(app):
    found = app.control.forecast("default")["default"]
    return found.trend, found.text


def test_running_and_delayed_jobs_are_not_stuck(shop):
    shop.start(shop.limited.enqueue(1))
    shop.limited.using(delay=HOUR).enqueue(1)
    shop.plain.using(delay=HOUR).enqueue(1)

    shop.until(lambda: stuck(shop.app) == Stuck())


def test_a_paused_key_is_named_with_its_oldest_job_and_in_the_forecast(shop):
    first = pause_key(shop)

    shop.until(lambda: oldest(shop.app) == first.id)
    found = stuck(shop.app)

    assert [(keys.limit, keys.number, keys.labels) for keys in found.paused_keys] == [("web", 1, ["key=7"])]
    assert found.is_wait_notable(now_ms())
    assert forecast(shop.app) == ("unknown", "no forecast: limit web has a paused key")


@pytest.mark.parametrize("most", ["a", "b"])
def test_the_forecast_names_the_limit_that_holds_most_jobs(shop, most):
    calls = {name: shop.task(name, limit=Limit(name, running=1).by("key")) for name in "ab"}
    for name, call in calls.items():
        shop.start(refused := call.enqueue(7))
        shop.end(refused, Dead("failed", "HTTP 429", pause=HOUR))
        shop.until(lambda name=name: name in [keys.limit for keys in stuck(shop.app).paused_keys])
    for name in ("a", "b", most):
        calls[name].enqueue(7)
    for name in calls:
        shop.has(name, waiting=1 + (name == most))

    assert forecast(shop.app) == ("unknown", f"no forecast: limit {most} has a paused key")


@pytest.mark.parametrize("most", ["a", "b"])
def test_the_forecast_names_the_paused_task_with_most_jobs(shop, most):
    calls = {name: shop.task(name) for name in "ab"}
    for name in calls:
        shop.app.control.pause_task(name)
    for name in ("a", "b", most):
        calls[name].enqueue(7)

    until(lambda: shop.starts_nothing() and forecast(shop.app) == ("empty", f"task {most} is paused"))


def test_the_key_of_a_private_job_is_not_named(shop):
    pause_key(shop, private=True)

    assert [keys.labels for keys in stuck(shop.app).paused_keys] == [[]]


@pytest.mark.parametrize("world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_the_key_of_a_task_that_became_private_is_not_named(shop, world):
    pause_key(shop)

    with closing(Dibs(world.url, namespace=getattr(world, "namespace", ""))) as deployed:
        deployed.task(name="call", limit=WEB.by("key"), private=True)(work)

        assert [keys.labels for keys in stuck(deployed).paused_keys] == [[]]


def test_a_job_behind_a_full_key_counts_but_a_short_wait_is_not_notable(shop):
    shop.consumer.show(snapshot("host:1", shop.start(shop.limited.enqueue(1))))
    waiting = shop.limited.enqueue(1)

    shop.until(lambda: oldest(shop.app) == waiting.id)
    found = stuck(shop.app)

    assert not found.is_wait_notable(found.oldest.since + 59_000)
    assert found.is_wait_notable(found.oldest.since + 60_000)


def test_the_oldest_job_is_found_in_a_paused_queue_and_without_a_worker(app):
    app.queue("other")
    app.control.pause("other")
    limited = app.task(name="limited", limit=WEB)(lambda: None).enqueue()
    until(lambda: oldest(app) == limited.id)

    app.broker.send([old := job("other", enqueued=now_ms() - 240_000)])

    until(lambda: oldest(app) == old.id)
    assert stuck(app).oldest.queue.is_paused


def test_a_job_of_a_flow_waits_from_its_release(app):
    mill = Mill(app)
    first = mill.number.prepare(1)
    app.queue("other")
    last = mill.total.using(queue="other").enqueue([first.output])
    enqueued = now_ms()
    until(lambda: now_ms() > enqueued + 50)
    mill.serve("done", app.job(first.id))

    with mill.holding():
        until(lambda: oldest(app) == last.id)
        assert stuck(app).oldest.since > enqueued + 25


def test_stalled_flows_are_counted(app):
    mill = Mill(app)
    mill.broken = {1}
    mill.serve("dead", mill.total.enqueue([mill.number.prepare(1).output]))

    with mill.holding():
        until(lambda: stuck(app).stalled_flows == 1)


def test_the_forecast_names_a_paused_task(shop):
    shop.app.control.pause_task("plain")
    shop.plain.enqueue(1)

    until(lambda: shop.starts_nothing() and forecast(shop.app) == ("empty", "task plain is paused"))
