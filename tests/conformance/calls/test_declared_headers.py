"""`app.header`: which headers tell unique calls apart, on every broker and on every way to enqueue."""

import asyncio
from contextlib import closing

import psycopg
import pytest
from opentelemetry import propagate

from dibs import BadOption, Dibs, Every, Header, Unique, current_job
from dibs.app import hooks_of
from dibs.brokers.sql.reconciling import reconciler
from tests.conformance.deploying import HOUR, LongJobs
from tests.schedules.stage import stage_fixture, stored  # noqa: F401
from tests.support.sql_calls import enqueue
from tests.support.waiting import until

in_memory = pytest.mark.parametrize("world", ["memory"], indirect=True)
BOTH_FIXES = r"app.header\('tenant', in_unique_key=True\).*app.header\('tenant', in_unique_key=False\)"


def invoice(order=7):
    return current_job().headers.get("tenant")


def finish(app, *jobs):
    """The id of a call that was merged late is in no list."""
    until(lambda: (app.drain(), all(job.status() == "done" for job in jobs))[1])


def of(task, tenant, **others):
    return task.using(headers={"tenant": tenant, **others})


@pytest.mark.parametrize("way", ["unique", "debounced", "own key"])
def test_each_tenant_gets_its_own_job_and_other_headers_are_merged(app, way):
    unique = {"unique": True, "debounced": Unique(debounce=HOUR), "own key": None}[way]
    task = app.task(name="invoice", unique=unique)(invoice).using(debounce=0, key="k" if unique is None else None)
    app.header("tenant", in_unique_key=True)
    app.header("request", in_unique_key=False)
    tenants = ["north", "south", None, "north"]

    jobs = [of(task, tenant, request=number).enqueue() for number, tenant in enumerate(tenants)] + [task.enqueue()]
    finish(app, *jobs)

    assert [job.result(timeout=10) for job in jobs] == [*tenants, None]
    assert len(app.jobs(status="done").jobs) == 3


@in_memory
@pytest.mark.parametrize("tenant", ["north", None])
def test_an_undeclared_header_is_refused_before_anything_is_stored(app, tenant):
    task, plain = app.task(name="invoice", unique=True)(invoice), app.task(name="plain")(invoice)
    app.on_enqueue(lambda headers: headers.update(tenant=tenant))
    ways = [
        task.enqueue,
        plain.using(key="k").enqueue,
        lambda: asyncio.run(task.aenqueue()),
        lambda: app.enqueue_many([plain.prepare(), task.prepare()]),
        lambda: plain.enqueue(task.prepare().output),
        lambda: app.schedules.put("daily", Every(days=1), task.prepare()),
    ]

    for way in ways:
        with pytest.raises(BadOption, match=BOTH_FIXES):
            way()

    assert (app.jobs().jobs, list(app.schedules)) == ([], [])
    app.header("tenant", in_unique_key=True)
    for way in ways:
        way()


@in_memory
def test_tracing_headers_need_no_declaration(app, monkeypatch):
    task = app.task(name="invoice", unique=True)(invoice)
    monkeypatch.setattr(propagate, "get_global_textmap", lambda: type("Own", (), {"fields": {"own-trace"}}))
    traced = dict.fromkeys(["traceparent", "baggage", "sentry-trace", "X-B3-TraceId", "own-trace"], "1")

    assert task.using(headers=traced, tags={"n": 1}, retries=1).enqueue().id == task.enqueue().id
    for name in "baggage_owner", "Dibs-Tenant":
        with pytest.raises(BadOption, match=name):
            task.using(headers={name: "north"}).enqueue()
    app.header("baggage", in_unique_key=True)
    assert task.using(headers=traced).enqueue().id != task.enqueue().id


@in_memory
def test_a_header_that_the_task_names_counts_once_and_also_for_a_key_by_hand(app):
    task = app.task(name="invoice", unique=("order", Header("tenant")))(invoice)
    first = of(task, "north").enqueue()
    by_hand = {of(task, tenant).using(key="k").enqueue().id for tenant in ("north", "south", "north")}

    app.header("tenant", in_unique_key=True)

    assert (of(task, "north").enqueue().id, len(by_hand)) == (first.id, 2)


def test_a_declaration_is_checked():
    app = Dibs("memory://")
    app.header("tenant", in_unique_key=True)
    app.header("tenant", in_unique_key=True)

    for name, value in ("tenant", False), ("other", "yes"), ("dibs-keys", True):
        with pytest.raises(BadOption):
            app.header(name, in_unique_key=value)


@in_memory
def test_children_inherit_an_undeclared_header_and_are_not_merged(app):
    child = app.task(name="invoice", unique=True)(invoice)
    parent = app.task(name="parent")(lambda: child.prepare().output)

    jobs = [of(parent, tenant).enqueue() for tenant in ("north", "south")]
    app.drain()

    assert [job.result(0) for job in jobs] == ["north", "south"]


@pytest.mark.parametrize("is_declared", [True, False])
def test_waiting_jobs_of_two_tenants_stay_apart_when_their_task_becomes_unique(app, monkeypatch, is_declared):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    with closing(LongJobs(app)) as shop:
        task = shop.produce(fair="key")
        jobs = [of(task, tenant).enqueue(7) for tenant in ("north", "south")]
        shop.catch_up()
        if is_declared:
            app.header("tenant", in_unique_key=True)

        shop.deploy(unique="key").catch_up()

        assert shop.run(2) == [job.id for job in jobs]


def test_a_job_from_before_the_declaration_takes_no_call_without_a_tenant(app):
    task = app.task(name="invoice", unique=True)(invoice)
    app.header("tenant", in_unique_key=False)
    old = of(task, "north").enqueue()
    hooks_of(app).headers["tenant"] = True

    new = task.enqueue()
    finish(app, old, new)

    assert (old.result(timeout=10), new.result(timeout=10)) == ("north", None)


def test_ticks_of_two_tenants_stay_apart_whatever_was_declared_at_their_put(stage):
    app = stage.app(unique=True)
    app.header("tenant", in_unique_key=False)
    for tenant in ("north", "south"):
        app.schedules.put(tenant, Every(minutes=1), of(app.note, tenant).prepare())
    hooks_of(app).headers.clear()
    stage.start(app).consumer.declare_limits({})

    stage.advance(minutes=1)

    stage.until(lambda: all(each.ticks for each in stored(app).values()))
    assert len(set(stage.drain(app, 2))) == 2


@pytest.mark.parametrize(("declared", "count"), [({"tenant": True, "request": False}, 2), ({}, 3)])
def test_calls_from_sql_follow_the_declarations(postgres_world, declared, count):
    with closing(Dibs(postgres_world.url)) as app, psycopg.connect(postgres_world.url) as connection:
        task = app.task(name="invoice", unique=True)(invoice)
        for name, is_part in declared.items():
            app.header(name, in_unique_key=is_part)
        app.drain()
        tenants = ["north", "south", "north"]
        calls = [{"tenant": tenant, "request": number} for number, tenant in enumerate(tenants)]
        jobs = [app.job(enqueue(connection, "invoice", headers=headers)) for headers in calls]
        connection.commit()
        jobs += [of(task, "south").enqueue()] if declared else []

        finish(app, *jobs)

        assert [job.result(timeout=10) for job in jobs[:3]] == tenants
        assert len(app.jobs(status="done").jobs) == count
