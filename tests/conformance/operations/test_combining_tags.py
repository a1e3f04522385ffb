"""Tags together with the other options. The ledger keeps headers with the tags."""

import datetime as dt
import sqlite3
from contextlib import closing

import pytest

from dibs import Backoff, Dibs, UnknownJob, current_job
from dibs.model.message import now_ms
from dibs.tools.move.mover import Mover
from tests.conformance.asking import drain_until, found
from tests.support.waiting import until

pytestmark = pytest.mark.rules

TAGS, HEADERS = {"order": "7"}, {"tenant": {"id": 1}}


def register(app, seen):
    @app.task(name="work", retries=0, backoff=Backoff(first=0.001))
    def work(failures=0):
        seen.append((current_job().tags, current_job().headers))
        assert len(seen) > failures

    return work.using(tags=TAGS, headers=HEADERS)


@pytest.fixture
def seen():
    """The tags and headers of each run."""
    return []


@pytest.fixture
def work(app, seen):
    return register(app, seen)


def assert_kept(app, status, job):
    until(lambda: found(app, status=status, tags=TAGS) == [job.id])
    until(lambda: app.job(job.id).info().headers == HEADERS)
    assert app.job(job.id).info().tags == TAGS


def test_delay(app, work):
    assert_kept(app, "delayed", work.using(delay=600).enqueue())


def test_at(app, work, seen):
    job = work.using(at=dt.datetime.now(dt.UTC) + dt.timedelta(seconds=0.2)).enqueue()
    until(lambda: found(app, tags=TAGS) == [job.id])

    drain_until(app, "done", job)

    assert seen == [(TAGS, HEADERS)]


def test_priority(app, work, seen):
    jobs = [work.using(priority=priority).enqueue() for priority in (4, 9, 0)]
    until(lambda: found(app, tags=TAGS) == [job.id for job in reversed(jobs)])

    drain_until(app, "done", *jobs)

    assert seen == [(TAGS, HEADERS)] * 3


def test_expires(app, work):
    call = work.using(expires=0.001).prepare()
    (job,) = app.enqueue_many([call])
    expired = now_ms() + 2
    until(lambda: now_ms() > expired)

    drain_until(app, "dead", job)

    assert_kept(app, "dead", job)
    until(lambda: [each.reason for each in app.control.dead(tags=TAGS)] == ["expired"])


def test_retries(app, work, seen):
    job = work.using(retries=1).enqueue(failures=1)

    drain_until(app, "done", job)

    assert_kept(app, "done", job)
    assert seen == [(TAGS, HEADERS)] * 2


def test_cancel(app, work):
    job = work.enqueue()

    job.cancel()

    drain_until(app, "cancelled", job)
    assert_kept(app, "cancelled", job)


def test_pause(app, work):
    app.control.pause("default")

    assert_kept(app, "ready", work.enqueue())


def test_purge(app, work):
    job = work.enqueue()
    assert_kept(app, "ready", job)

    app.control.purge("default")

    until(lambda: found(app, tags=TAGS) == [])
    with pytest.raises(UnknownJob):
        app.job(job.id).info()


def test_replay(app, work, seen):
    job = work.enqueue(failures=1)
    drain_until(app, "dead", job)

    until(lambda: app.control.replay(tags=TAGS) == 1)

    drain_until(app, "done", job)
    assert_kept(app, "done", job)
    assert seen == [(TAGS, HEADERS)] * 2


@pytest.mark.parametrize("world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
@pytest.mark.parametrize("is_source", [True, False])
def test_move(app, tmp_path, is_source):
    with closing(Dibs(f"sqlite:///{tmp_path}/other.db")) as other:
        source, target = (app, other) if is_source else (other, app)
        work, _ = register(source, []), register(target, [])
        dead = work.enqueue(failures=1)
        drain_until(source, "dead", dead)
        ready = work.enqueue()
        until(lambda: [(each.ready, each.dead) for each in source.control.queues()] == [(1, 1)])

        Mover(source.broker, target.broker, types={}, on_doubt=print, on_progress=print).run(["default"])

        assert_kept(target, "dead", dead)
        assert_kept(target, "ready", ready)
        until(lambda: found(source, tags=TAGS) == [])


def test_enqueue_many(app, work):
    job, other = app.enqueue_many([work.prepare(), work.using(tags={"order": 8}, headers=None).prepare()])

    assert_kept(app, "ready", job)
    assert (other.info().tags, other.info().headers) == ({"order": "8"}, {})


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_enqueue_in(app, work, world):
    with closing(sqlite3.connect(world.path)) as connection:
        app.enqueue_in(connection, [work.prepare()])
        connection.rollback()
        (job,) = app.enqueue_in(connection, [work.prepare()])
        connection.commit()

        assert connection.execute("SELECT job FROM dibs_tags").fetchall() == [(job.id,)]
    assert_kept(app, "ready", job)
