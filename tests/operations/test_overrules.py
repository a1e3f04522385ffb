"""`app.control` ends delays and pauses, and cancels by filter."""

import asyncio
from contextlib import closing

import pytest

from dibs import BadOption, Dibs, Limit, Retry, Unique, current_job
from dibs.operations import batches
from dibs.operations.actions import audit
from dibs.operations.actions.cancelling import BulkCancel
from dibs.operations.limits import resume_limit
from dibs.testing import Sandbox
from tests.conformance.gated import Shop, work
from tests.support.waiting import until
from tests.support.worlds import open_app


@pytest.fixture
def shop():
    with closing(Dibs("memory://")) as app, closing(Shop(app)) as made:
        yield made


def test_a_cancel_works_in_batches_and_spares_later_jobs(world, monkeypatch):
    monkeypatch.setattr(batches, "_BATCH", 2)
    with open_app(world) as app:
        task = app.task(name="work")(work)
        jobs = [task.enqueue(1), task.enqueue(task.prepare(2).output), task.enqueue(3)]
        until(lambda: len(app.jobs().jobs) == 4)
        found = BulkCancel(app.broker, {"task": "work"})
        jobs.append(task.enqueue(4))

        with audit.acting("cli"):
            found.carry_out()

        expected = ["cancelled"] * 3 + ["done"]
        until(lambda: app.drain() is not None and [job.status() for job in jobs] == expected)
        assert [(each.action, each.count) for each in app.control.audit()] == [("cancel", 4)]


@pytest.mark.parametrize("filters", [{"task": "last"}, {"status": "pending"}])
def test_a_job_that_becomes_ready_after_the_count_is_cancelled(shop, filters):
    first = shop.plain.prepare(1)
    job = shop.task("last").enqueue(first.output)
    found = BulkCancel(shop.app.broker, filters)
    shop.start(first)
    shop.starts_nothing()
    shop.end(first)

    found.carry_out()

    assert job.status() == "cancelled"


@pytest.mark.parametrize(
    "filters", [{}, {"task": None}, {"tags": {}}, {"tags": {"a": ""}}, {"status": []}, {"status": "dead"}, {"x": 1}]
)
def test_an_empty_or_invalid_filter_cancels_nothing(shop, filters):
    job = shop.plain.enqueue(1)

    with pytest.raises(BadOption):
        shop.app.control.cancel(**filters)

    assert (shop.app.control.cancel([]), shop.app.control.retry([]), job.status()) == (0, 0, "ready")


@pytest.mark.parametrize("form", ['key="{}"', "key={}", "{}"])
def test_a_key_is_resumed_as_it_is_typed_even_if_no_report_lists_it(shop, form, monkeypatch):
    monkeypatch.setattr("dibs.brokers.gate.SHOWN", 1)
    names = ["a b", "müller", "7", "d"]
    for name in names:
        shop.start(job := shop.limited.enqueue(name))
        shop.fail(job, 3600, pauses_limit=True)

    assert [resume_limit(shop.app.broker, "api", form.format(name), is_typed=True) for name in names] == [1] * 4


def test_a_text_resumes_only_the_key_with_that_value(shop):
    for name in ("acme", "a=b", 7, True):
        shop.start(job := shop.limited.enqueue(name))
        shop.fail(job, 3600, pauses_limit=True)
    resume = shop.app.control.resume_limit

    with pytest.raises(BadOption, match='as in key="acme"'):
        resume("api", key='key="acme"')
    assert [resume("api", key=text) for text in ("x=acme", '"acme"', "ACME", "7 ", "private")] == [0] * 5
    assert [resume("api", key=key) for key in ("acme", "a=b", (7,), "true")] == [1] * 4


@pytest.mark.parametrize("value", ["acme", 7, "7"])
def test_a_key_without_jobs_is_resumed_by_its_value(shop, value):
    shop.start(job := shop.limited.enqueue(value))
    shop.fail(job, 3600, pauses_limit=True)

    assert shop.app.control.cancel(job.id) == 1
    assert shop.app.control.resume_limit("api", key=str(value)) == 1


def test_the_async_forms_end_every_wait_in_a_sandbox():
    app = Dibs("memory://")
    index = app.task(name="index", unique=Unique(by="key", debounce=3600))(work)

    @app.task(name="push", limit=Limit("crm", running=1))
    def push() -> None:
        if current_job().attempt == 1:
            raise Retry(delay=3600, pause_limit=True)

    with closing(app), Sandbox() as sandbox:
        jobs = [push.enqueue(), index.enqueue(1), index.enqueue(2)]
        sandbox.drain()

        assert asyncio.run(app.control.aretry(job.id for job in jobs[:2])) == 2
        assert asyncio.run(app.control.aresume_limit("crm")) == 1
        assert asyncio.run(app.control.acancel(status="delayed")) == 1

        sandbox.drain()
        assert [job.status() for job in jobs] == ["done", "done", "cancelled"]
