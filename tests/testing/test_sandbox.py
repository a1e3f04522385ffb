"""Isolation, assertions and draining."""

import asyncio
import gc
import weakref
from datetime import date
from unittest.mock import ANY

import pytest

from dibs import BadArguments, BadTask, Dibs, Done, Limit, ResultPending, UnknownTask, UsageError
from dibs.testing import Sandbox, broker
from tests.support.waiting import TIMEOUT, until


def test_a_connected_app_gets_an_empty_broker_and_then_its_own_again(app, double):
    before = double.enqueue(1)

    with Sandbox() as sandbox:
        assert app.jobs().jobs == []
        double.enqueue(2)
        assert sandbox.drain() == [Done(b"4")]

    assert [(job.id, job.status) for job in app.jobs().jobs] == [(before.id, "ready")]


def test_an_app_that_is_created_and_configured_inside_stays_inside(tmp_path):
    with Sandbox() as sandbox:
        app = Dibs("sqlite:///first.db")
        app.queue("plain")
        app.send("plain", "a")
        app.use("sqlite:///second.db")
        app.close()
        app.send("plain", "b")
        assert [job.body for job in sandbox.enqueued()] == [b"a", b"b"]

    assert app.url == "sqlite:///second.db"
    assert list(tmp_path.iterdir()) == []


def test_a_nested_sandbox_starts_empty_and_restores_the_outer_one(sandbox, double):
    double.enqueue(1)

    with Sandbox() as inner:
        late = Dibs()
        double.enqueue(2)
        assert inner.drain() == [Done(b"4")]

    assert late.url == "memory://"
    assert double.enqueue(3).info().enqueued_at == sandbox.now
    assert sandbox.drain() == [Done(b"2"), Done(b"6")]


def test_jobs_show_decoded_arguments_even_if_private_and_not_kept(sandbox, app, double):
    @app.task(name="book", private=True, keep=0, tags="seats")
    def book(day: date, seats: int = 2, **extras): ...

    double.enqueue(1)
    book.using(headers={"tenant": 7}).enqueue(date(2030, 1, 2), meal="fish")
    sandbox.drain()

    (job,) = sandbox.enqueued("book")
    assert job.arguments == {"day": date(2030, 1, 2), "seats": 2, "meal": "fish"}
    assert (job.status, job.headers, job.tags) == ("done", {"tenant": 7}, {"seats": "2"})
    assert sandbox.assert_enqueued(book, ANY, 2) == sandbox.assert_enqueued(book, meal="fish") == job


def test_a_failed_assertion_lists_the_jobs(sandbox, app, double):
    with pytest.raises(AssertionError, match="There are no jobs"):
        sandbox.assert_enqueued(double)
    app.enqueue_many(double.prepare(number) for number in range(25))

    with pytest.raises(AssertionError, match=r"(?s)double\(99\) was not enqueued.*double\(number=0\).*and 5 more"):
        sandbox.assert_enqueued(double, 99)


def test_mistakes_are_errors(sandbox, double):
    double.enqueue(1)

    with pytest.raises(UnknownTask):
        sandbox.enqueued("dubble")
    with pytest.raises(BadTask):
        sandbox.enqueued(print)
    with pytest.raises(BadArguments, match="numbr"):
        sandbox.assert_enqueued(double, numbr=1)
    with pytest.raises(UsageError, match="not open"):
        Sandbox().enqueued()
    with pytest.raises(UsageError, match="already open"), sandbox:
        pass


def test_drain_follows_jobs_from_app_to_app(sandbox, double):
    @Dibs().task(name="forward")
    def forward():
        double.enqueue(2)

    double.enqueue(1)
    forward.enqueue()

    assert sandbox.drain() == [Done(b"2"), Done(b"null"), Done(b"4")]


def test_calls_of_a_unique_task_are_one_job(sandbox, app):
    sync = app.task(name="sync", unique=True, limit=Limit("api", running=1))(lambda customer: customer)

    jobs = [sync.enqueue(customer) for customer in (7, 7, 8)]
    sandbox.drain()

    assert [job.arguments for job in sandbox.enqueued(sync)] == [{"customer": 7}, {"customer": 8}]
    assert [job.result() for job in jobs] == [7, 7, 8]


def test_many_jobs_can_wait_for_their_children(sandbox, app, double):
    parent = app.task(name="parent")(lambda number: double.enqueue(number).result())
    jobs = [parent.enqueue(number) for number in range(80)]

    sandbox.drain()

    assert [job.result(0) for job in jobs] == list(range(0, 160, 2))


def test_a_wait_for_a_job_that_nothing_runs_fails(sandbox, double, monkeypatch):
    monkeypatch.setattr(broker, "_TIMEOUT", 0.01)

    with pytest.raises(ResultPending, match="eager"):
        double.enqueue(1).result()
    with pytest.raises(ResultPending, match="advance"):
        asyncio.run(double.using(delay=1).enqueue(1).aresult())


def test_an_async_test_can_drain_while_a_view_waits(sandbox, app, double, monkeypatch):
    monkeypatch.setattr(broker, "_TIMEOUT", TIMEOUT)

    async def test():
        view = asyncio.create_task(double.enqueue(21).aresult())
        await asyncio.to_thread(until, lambda: app.broker.engine.notifier.watchers)
        sandbox.drain()
        return await view

    assert asyncio.run(test()) == 42


def test_errors_are_logged_at_the_end(app, caplog):
    with Sandbox(eager=True):
        app.task(name="broken")(lambda: 1 / 0).enqueue()

    assert "ZeroDivisionError" in caplog.text


def test_a_closed_sandbox_that_is_kept_frees_its_databases(app):
    with Sandbox(eager=True) as sandbox:
        database = weakref.ref(app.broker.engine.database)

    gc.collect()

    assert database() is None
    assert sandbox.eager
