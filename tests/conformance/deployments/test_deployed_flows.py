"""Flows that wait while a deployment moves a covering limit or adds a tag, on every broker."""

from contextlib import closing, contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from dibs import Bury, Done, Limit, Unique
from dibs.app import hooks_of, make_runner
from dibs.brokers.contract import DrainCheck
from dibs.client.gating import Gating
from dibs.client.state import state_of
from dibs.execution.drain import DrainReconciling, drain
from dibs.flows import deadlocks
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from tests.conformance.asking import a_run, status
from tests.support.waiting import receive, receive_nothing, until

COVERING = {"limit": Limit("supplier", running=1, covers_children=True).by("shop")}
LIMITED = {"limit": Limit("supplier", running=1).by("shop")}
TAGGED = {"tags": ("shop", "after")}


class Release:
    """One version of an app, in which a sync fans out into pages. Each argument has the options of a task."""

    def __init__(self, app, *, sync=(), chapter=(), page=(), is_broken=False):
        self.app = app
        app.tasks.clear()
        state_of(app).gating = Gating()

        @app.task(name="page", queue="pages", **dict(page))
        def read_page(shop: int, after: int = 0) -> int:
            if is_broken:
                raise Bury("broken")
            return shop

        @app.task(name="chapter", queue="pages", **dict(chapter))
        def read_chapter(shop: int) -> list[int]:
            return [read_page.prepare(shop).output for _ in range(2)]

        @app.task(name="echo", queue="pages")
        def echo(value: int) -> int:
            return value

        @app.task(name="sync", **dict(sync))
        def run_sync(shop: int, after: int = 0, way: str = "ready") -> list[int]:
            return {
                "ready": lambda: [read_page.prepare(shop).output for _ in range(2)],
                "delayed": lambda: [read_page.using(delay=0.01).prepare(shop).output for _ in range(2)],
                "pending": lambda: [read_page.prepare(shop, echo.prepare(1).output).output for _ in range(2)],
                "output": lambda: [read_page.prepare(echo.prepare(shop).output).output for _ in range(2)],
                "nested": lambda: read_chapter.prepare(shop).output,
            }[way]()

        self.page, self.echo, self.sync = read_page, echo, run_sync

    def has(self, wanted, *jobs):
        return all(status(self.app.broker, job.id) == wanted for job in jobs)

    def fan_out(self, way="ready"):
        """Return a sync whose children wait."""
        job = self.sync.enqueue(7, way=way)
        self.serve(lambda: self.has("pending", job))
        return job

    def serve(self, condition, queues=("default",)):
        """Run the jobs of these queues until the condition holds."""
        app = self.app

        def run():
            catalog = app.schedules._pack_catalog()
            drain(app.broker, list(queues), make_runner(app), hooks_of(app), state_of(app).gating, catalog=catalog)
            return condition()

        # On RabbitMQ, a drain would wait for the jobs whose keys are in use.
        with patch.object(DrainCheck, "poll", lambda _: condition()):
            until(run)

    @contextmanager
    def reconciled(self):
        """Yield a worker that has updated the waiting jobs, and has run none."""
        app, queues = self.app, ("default", "pages")
        member = Registration(started=now_ms(), queues=queues, catalog=app.schedules._pack_catalog())
        with (
            closing(state_of(app).gating.consume(app.broker, queues, limit=4)) as consumer,
            closing(DrainReconciling(consumer, make_runner(app), member)) as reconciling,
        ):
            reconciling.catch_up()
            yield consumer

    def in_use(self):
        limits = self.app.broker.gate.report().limits
        return {each.name: (each.running, each.waiting) for each in limits if each.running}

    def finish(self, wanted, *jobs):
        self.serve(lambda: self.has(wanted, *jobs), ("default", "pages"))

    def replay(self, count):
        until(lambda: len(self.app.broker.dead("pages", limit=10)) == count)
        self.app.broker.replay("pages")

    def tagged(self, **tags):
        return {job.id for job in self.app.jobs(tags=tags).jobs}


@pytest.fixture
def release(app):
    return partial(Release, app)


@pytest.mark.parametrize("way", ["ready", "delayed", "pending", "output", "nested"])
def test_a_limit_moves_from_a_waiting_job_to_its_children(release, way, caplog):
    job = release(sync=COVERING).fan_out(way)

    release(page=LIMITED).finish("done", job)

    assert job.result(60) == [7, 7]
    assert f"frees a key that it kept for its children, because one of them now needs it job={job.id}" in caplog.text


@pytest.mark.parametrize(
    "options",
    [
        {"page": COVERING},
        {"chapter": COVERING},
        {"page": {"limit": Limit("supplier", ordered=True).by("shop")}},
        {"page": LIMITED, "sync": {"limit": Limit("supplier", running=1, covers_children=False).by("shop")}},
        {"page": LIMITED, "sync": {"limit": Limit("renamed", running=1, covers_children=True).by("shop")}},
        {"page": LIMITED, "sync": {"limit": Limit("supplier", running=1, covers_children=True).by("way")}},
    ],
)
def test_the_children_get_any_key_that_the_task_above_them_no_longer_covers(release, options):
    job = release(sync=COVERING).fan_out("nested")

    release(**options).finish("done", job)


def test_the_children_obey_the_moved_limit_and_the_job_keeps_its_unique_key(release):
    unique = {"unique": Unique("shop", covers_children=True)}
    old = release(sync=COVERING | unique, page={"limit": Limit("pages", running=9)})
    job = old.fan_out()
    new = release(sync=unique, page=LIMITED)
    second = new.sync.enqueue(7)

    with new.reconciled() as consumer:
        (first,) = receive(consumer, 1)
        assert receive_nothing(consumer, within=0.1)
        until(lambda: new.in_use() == {"supplier": (1, 1), "sync": (1, 1)})
        consumer.settle([(first, Done(b"7", run=a_run()))])

    new.finish("done", job, second)


@pytest.mark.parametrize("way", ["ready", "nested"])
def test_children_die_if_the_present_code_gives_them_a_kept_key_and_a_replay_heals_the_flow(release, way):
    job = release(sync=COVERING).fan_out(way)
    release(sync=COVERING, page=LIMITED).finish("dead", job)
    assert "needs the same key of limit 'supplier'" in job.info().error

    new = release(page=LIMITED)
    new.replay(2 if way == "ready" else 1)

    new.finish("done", job)


def test_a_replay_does_not_take_the_freed_key_again(release):
    job = release(sync=COVERING).fan_out()
    release(page=LIMITED, is_broken=True).finish("dead", job)
    new = release(page=LIMITED)

    new.replay(2)

    new.finish("done", job)


def test_children_that_name_no_task_above_them_get_the_key(release, monkeypatch):
    with monkeypatch.context() as version_0_4:
        version_0_4.setattr(deadlocks, "_KEEPERS", "dibs-unknown")
        job = release(sync=COVERING).fan_out()

    release(page=LIMITED).finish("done", job)


def test_a_flow_ends_after_a_rollback(release):
    job = release(sync=COVERING).fan_out()
    with release(page=LIMITED).reconciled():
        pass
    old = release(sync=COVERING)

    old.finish("done", job, old.sync.enqueue(7))


def test_a_limit_moves_from_the_children_to_a_job_that_waits_for_them(release):
    job = release(page=LIMITED).fan_out()
    new = release(sync=COVERING)

    new.finish("done", job, new.sync.enqueue(7))


def test_a_new_tag_finds_the_waiting_jobs_of_flows(release):
    old = release()
    parent = old.fan_out("pending")
    pending = old.page.using(queue="default", tags={"own": 1}).enqueue(8, after=old.echo.prepare(5).output)
    new = release(sync=TAGGED, page=TAGGED)

    new.serve(lambda: parent.id in new.tagged(shop=7) and new.tagged(shop=8, own=1) == {pending.id})
    assert new.has("pending", parent, pending)
    assert "after" not in pending.info().tags

    with new.reconciled():
        until(lambda: len(new.tagged(shop=7)) == 3)
    new.finish("done", parent, pending)
    assert parent.id in new.tagged(shop=7, after=0)
    assert new.tagged(shop=8, after=5, own=1) == {pending.id}
    assert (parent.result(60), pending.result(60)) == ([7, 7], 8)
