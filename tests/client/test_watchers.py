"""The thread that polls for all watchers."""

import asyncio
import threading

import pytest
from msgspec.structs import replace

from dibs import BrokerUnavailable, Dibs, Progress
from dibs.client import watch
from tests.support.waiting import until


@pytest.fixture
def app():
    made = Dibs("memory://")
    made.task(name="work")(lambda: None)
    return made


def test_a_thousand_watchers_share_one_query_and_one_thread_which_ends_with_them(app, monkeypatch):
    monkeypatch.setattr(watch, "_INTERVAL", 0.05)
    jobs = app.enqueue_many(app.tasks["work"].prepare() for _ in range(1000))
    find, sizes, before = app.broker.ledger.find, [], set(threading.enumerate())
    monkeypatch.setattr(
        app.broker.ledger, "find", lambda ids, **options: sizes.append(len(ids)) or find(ids, **options)
    )

    def threads():
        return [each.name for each in set(threading.enumerate()) - before]

    async def wait_and_give_up():
        watchers = [job.watch() for job in jobs]
        await asyncio.gather(*map(anext, watchers))
        waits = [asyncio.ensure_future(anext(each)) for each in watchers]
        await asyncio.sleep(0)
        until(lambda: sizes[-2:] == [1000, 1000] and threads() == ["dibs-watch"])
        return [each.cancel() for each in waits]

    assert all(asyncio.run(wait_and_give_up()))
    until(lambda: threads() == [])


def test_a_broker_error_reaches_the_watcher_which_can_continue(app, monkeypatch):
    def fail(ids, depth):
        raise BrokerUnavailable("down")

    states = app.tasks["work"].enqueue().watch()
    with monkeypatch.context() as patch:
        patch.setattr(app.broker.ledger, "find", fail)
        with pytest.raises(BrokerUnavailable):
            next(states)

    assert next(states).status == "ready"


def test_a_ledger_that_lags_does_not_show_a_finished_job_as_ready(app):
    ready = app.tasks["work"].enqueue().info()
    request = watch._Request(ready.id, replace(ready, status="running"))

    request.offer(ready, lag=3600)
    request.offer(replace(ready, status="done"), lag=3600)

    assert request.future.result(0).status == "done"


def test_progress_that_arrives_before_the_start_does_not_show_as_ready(app):
    ready = app.tasks["work"].enqueue().info()
    request = watch._Request(ready.id, ready)

    request.offer(replace(ready, progress=Progress(1, 2)), lag=3600)
    request.offer(replace(ready, progress=Progress(1, 2), status="running"), lag=3600)

    assert request.future.result(0).status == "running"
