"""Eager mode, from views, threads and other jobs."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar, copy_context

import pytest

from dibs import BadArguments, JobFailed, ResultPending
from dibs.testing import worker
from tests.support.waiting import TIMEOUT


@pytest.fixture(autouse=True)
def eager(sandbox):
    sandbox.eager = True


@pytest.fixture
def events(app):
    seen = []
    app.on_start(lambda: seen.append("start"))
    app.on_stop(lambda: seen.append("stop"))
    return seen


def test_arguments_are_checked(double):
    assert double.enqueue(21).result(0) == 42
    with pytest.raises(BadArguments):
        double.enqueue("21")


def test_only_hooks_carry_context_to_the_job(app):
    tenant, user = ContextVar("tenant"), ContextVar("user")
    app.on_enqueue(lambda headers: headers.update(tenant=tenant.get()))
    whose = app.task(name="whose")(lambda: (tenant.get(), user.get(None)))

    @app.around
    @contextmanager
    def use_tenant(job):
        tenant.set(job.headers["tenant"])
        yield

    def view():
        tenant.set(7)
        user.set("ada")
        return whose.enqueue().result(0)

    assert copy_context().run(view) == (7, None)


def test_a_wait_for_a_failed_job_shows_its_error(sandbox, app):
    job = app.task(name="broken", retries=1)(lambda: 1 / 0).enqueue()

    with pytest.raises(ResultPending, match=r"(?s)retry.*ZeroDivisionError"):
        job.result()
    sandbox.advance(60)
    with pytest.raises(JobFailed, match="ZeroDivisionError"):
        job.result()


@pytest.mark.parametrize("unique", [False, True])
def test_a_long_chain_runs_within_one_lifespan(app, events, unique):
    @app.task(name="step", unique=unique)
    def step():
        events.append("step")
        if len(events) <= 200:
            step.enqueue()

    step.enqueue()

    assert events == ["start", *["step"] * 200, "stop"]


def test_a_coroutine_waits_for_a_child_that_shares_its_lifespan(app, events):
    pool = ContextVar("pool")

    @app.on_start
    def connect():
        pool.set("open")

    @app.task(name="child")
    async def child():
        return pool.get()

    @app.task(name="parent")
    async def parent():
        return [await (await child.aenqueue()).aresult(), child.enqueue().result()]

    assert parent.enqueue().result(0) == ["open", "open"]
    assert events == ["start", "stop"]


def test_a_start_hook_can_enqueue(sandbox, app, double):
    app.on_start(lambda: double.enqueue(0))

    double.enqueue(1)

    assert [job.status for job in sandbox.enqueued()] == ["done", "done"]


def test_a_stop_hook_that_enqueues_does_not_restart_the_drain(sandbox, app, double):
    app.on_stop(lambda: double.enqueue(0))

    double.enqueue(1)

    assert [job.status for job in sandbox.enqueued()] == ["done", "ready"]


def test_threads_take_turns(double, events, monkeypatch):
    monkeypatch.setattr(worker, "_TURN", TIMEOUT)

    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(lambda number: double.enqueue(number).result(0), range(40)))

    assert results == list(range(0, 80, 2))
    assert events == ["start", "stop"] * (len(events) // 2)


def test_a_job_can_wait_for_its_threads_that_enqueue(app, double, events, monkeypatch):
    monkeypatch.setattr(worker, "_TURN", 0.01)

    @app.task(name="parent")
    def parent():
        with ThreadPoolExecutor(3) as pool:
            return sum(pool.map(lambda number: double.enqueue(number).result(), range(10)))

    assert parent.enqueue().result(0) == 90
    assert events == ["start", "stop"]


def test_concurrent_coroutines_get_their_results(double):
    async def view():
        return [double.enqueue(0), *await asyncio.gather(double.aenqueue(1), double.aenqueue(2))]

    assert [job.result(0) for job in asyncio.run(view())] == [0, 2, 4]


@pytest.mark.filterwarnings("ignore:Using `httpx` with `starlette.testclient` is deprecated")
def test_fastapi_views_get_results_and_the_lifespan_starts_no_worker(app, double, tmp_path):
    from fastapi import FastAPI
    from fastapi.testclient import TestClient

    @asynccontextmanager
    async def lifespan(_):
        async with app.worker():
            yield

    web = FastAPI(lifespan=lifespan)
    web.get("/plain")(lambda: double.enqueue(1).result())

    @web.get("/async")
    async def view():
        return await (await double.aenqueue(2)).aresult()

    with TestClient(web) as client:
        assert [client.get(path).json() for path in ("/plain", "/async")] == [2, 4]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("use", ["read", "write"])
def test_a_job_of_a_signal_handler_runs_when_the_interrupted_call_ends(app, use):
    ran = []
    note = app.task(name="note")(lambda: ran.append("job"))

    with getattr(app.broker.engine.database, use)():
        note.enqueue()
        ran.append("interrupted call")

    assert ran == ["interrupted call", "job"]
