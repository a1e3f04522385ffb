"""`Header` in `unique=`, `Limit.by` and `tags=`, on every broker and on every way to enqueue."""

import asyncio
import pickle
import sqlite3
from contextlib import closing
from contextvars import ContextVar

import pytest
from msgspec.structs import replace

from dibs import BadArguments, BadOption, Dibs, Every, Header, current_job
from dibs.app import make_runner
from dibs.model.keys import DRAFT, read_keys
from tests.conformance.asking import drain_until, found
from tests.conformance.gated import API, Shop, work
from tests.support.waiting import until

TENANT = Header("tenant")
tenant = ContextVar("tenant", default=None)
in_memory = pytest.mark.parametrize("world", ["memory"], indirect=True)


def add_sync(app, **options):
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get()))

    @app.task(name="sync", **{"unique": ("customer", TENANT), "tags": ("customer", TENANT)} | options)
    def sync(customer):
        return current_job().headers.get("tenant")

    return sync


def as_tenant(name, call):
    token = tenant.set(name)
    try:
        return call()
    finally:
        tenant.reset(token)


def keys_of(task, *args):
    return read_keys(task.prepare(*args).message.headers)


def test_each_tenant_gets_its_own_job_however_it_enqueues(app, caplog):
    sync = add_sync(app)
    prepared = pickle.loads(pickle.dumps(sync.prepare(7)))
    ways = {
        "a": lambda: sync.enqueue(7),
        "b": lambda: app.enqueue_many([prepared])[0],
        "c": lambda: asyncio.run(sync.aenqueue(7)),
        "d": lambda: as_tenant("hook", lambda: sync.using(headers={"tenant": "d"}).enqueue(7)),
    }

    jobs = {name: as_tenant(name, way) for name, way in ways.items()}
    again = as_tenant("b", lambda: sync.enqueue(7))
    drain_until(app, "done", *jobs.values())

    assert {name: job.result(timeout=10) for name, job in jobs.items()} == {name: name for name in ways}
    assert app.job(again.id).info().id == jobs["b"].id
    assert found(app, tags={"tenant": "b", "customer": 7}) == [jobs["b"].id]
    assert "merged" not in caplog.text


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_enqueue_in_reads_the_header_after_the_hooks(world, tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/own.db?share=1")) as app:
        sync = add_sync(app)
        app.control.queues()

        with closing(sqlite3.connect(tmp_path / "own.db")) as connection, connection:
            ids = [as_tenant(name, lambda: app.enqueue_in(connection, [sync.prepare(7)]))[0].id for name in "aba"]

    assert ids[0] == ids[2] != ids[1]


def test_a_limit_counts_each_value_of_a_header_like_that_of_a_parameter(app):
    with closing(Shop(app)) as shop:
        export = app.task(name="export", limit=API.by(TENANT))(work)
        first, _, other = (export.using(headers={"tenant": name}).enqueue(1) for name in "aab")
        shop.limited.enqueue("a")

        shop.start(first, other)

        shop.has("api", running=2, waiting=2)
        assert shop.starts_nothing()


@in_memory
def test_a_missing_header_is_none_and_gives_no_tag(app):
    task = app.task(name="work", unique=TENANT, tags=TENANT)(work)

    job = task.enqueue(1)

    assert task.using(headers={"tenant": None}).enqueue(2).id == job.id
    assert job.info().tags == {}


@in_memory
def test_a_key_and_a_tag_by_hand_win_over_the_header(app):
    app.header("tenant", in_unique_key=False)
    sync = add_sync(app).using(key="all", tags={"tenant": "many"})

    jobs = [as_tenant(name, lambda: sync.enqueue(7)) for name in "ab"]

    assert jobs[0].id == jobs[1].id
    assert jobs[0].info().tags == {"customer": "7", "tenant": "many"}


@in_memory
def test_a_header_that_is_too_long_for_a_tag_stores_nothing(app):
    sync = add_sync(app)

    with pytest.raises(BadArguments, match="Tag 'tenant'"):
        as_tenant("x" * 300, lambda: sync.enqueue(7))

    assert found(app) == []


@in_memory
def test_stored_schedules_of_two_tenants_have_two_keys(app):
    sync = add_sync(app)

    for name in "ab":
        as_tenant(name, lambda name=name: app.schedules.put(name, Every(hours=1), sync.prepare(7)))
    jobs = [app.schedules.run(name) for name in "ab"]

    assert [job.info().tags["tenant"] for job in jobs] == ["a", "b"]
    assert not any(DRAFT in each.definition.template.headers for each in app.broker.schedules.read())


@in_memory
def test_a_worker_gives_a_job_without_keys_those_of_its_headers(app):
    sync = add_sync(app)
    prepared = sync.using(headers={"tenant": "a"}).prepare(7).message
    foreign = replace(prepared, headers={"tenant": "a"})

    completed = make_runner(app).begin(foreign).message
    app.broker.send([foreign])
    until(lambda: app.drain() is not None and found(app, status="done", tags={"tenant": "a"}))

    assert read_keys(completed.headers).unique == read_keys(prepared.headers).unique


@in_memory
def test_a_header_and_a_parameter_of_one_name_are_two_parts_and_private_values_are_hidden(app):
    task = app.task(name="work", unique=("key", Header("key")))(work).using(headers={"key": {"b": 1, "a": 2.0}})
    private = app.task(name="private", unique=TENANT, private=True)(work).using(headers={"tenant": "acme"})

    assert keys_of(task, 1).unique_label == 'key=1, key={"a":2,"b":1}'
    assert keys_of(private, 1).unique_label == "private"


@in_memory
def test_an_empty_tuple_makes_a_task_unique_whatever_its_arguments_are(app):
    task = app.task(name="work", unique=())(work)

    assert task.enqueue(1).id == task.enqueue(2).id


@in_memory
def test_true_beside_a_header_is_refused_with_the_way_out(app):
    with pytest.raises(BadOption, match="name the parameters"):
        add_sync(app, unique=(True, TENANT))


def test_a_namespace_of_none_is_no_namespace(tmp_path):
    url = f"sqlite:///{tmp_path}/dibs.db"
    with closing(Dibs(url, namespace=None)) as unset, closing(Dibs(url)) as plain:
        jobs = [add_sync(each).enqueue(7) for each in (unset, plain)]

    assert jobs[0].id == jobs[1].id
