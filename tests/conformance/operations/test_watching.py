"""`job.watch()`."""

import asyncio
from contextlib import closing

import pytest

from dibs import Done, Progress, UnknownJob
from dibs.client import watch
from dibs.ledger.job_info import Note
from tests.conformance.asking import a_run, found, snapshot
from tests.support.waiting import TIMEOUT, receive, until


@pytest.fixture
def job(app, monkeypatch):
    monkeypatch.setattr(watch, "LAG", TIMEOUT)
    return app.task(name="work")(lambda: 7).enqueue()


def test_a_watcher_gets_each_status_and_progress_and_then_the_result(app, job):
    states = job.watch()
    assert next(states).status == "ready"

    with closing(app.broker.consume(["default"], limit=1)) as consumer:
        (held,) = receive(consumer, 1)
        consumer.show(snapshot("host:1", held))
        assert next(states).status == "running"
        consumer.note([(held, Note(Progress(1, 2)))])
        assert next(states).progress == Progress(1, 2)
        consumer.settle([(held, Done(b"7", run=a_run()))])

    assert [(each.status, each.result, len(each.runs)) for each in states] == [("done", b"7", 1)]
    assert [each.status for each in app.job(job.id).watch()] == ["done"]


def test_a_coroutine_watches_a_job_until_it_is_cancelled(app, job):
    async def follow():
        states = job.watch()
        first = await anext(states)
        await job.acancel()
        until(lambda: app.drain() or found(app, status="cancelled"))
        return [first.status, *[each.status async for each in states]]

    assert asyncio.run(follow()) == ["ready", "cancelled"]


def test_a_job_that_is_removed_or_never_existed_ends_the_watch_with_an_error(app, job, monkeypatch):
    states = job.watch()
    next(states)
    monkeypatch.setattr(watch, "LAG", 0.01)

    app.control.purge("default")

    for watcher in (states, app.job("other").watch()):
        with pytest.raises(UnknownJob):
            next(watcher)
