"""A deployment that changes a task while a worker of a released version still runs."""

import json
from contextlib import ExitStack, closing

import pytest

from dibs import Dibs, Limit
from dibs.brokers.sql.reconciling import reconciler
from tests.compat.releases import NEWEST
from tests.compat.versions import Version
from tests.conformance.deploying import Worker
from tests.conformance.gated import Shop
from tests.support.waiting import TIMEOUT, until

APP = """
import os, dibs
app = dibs.Dibs(namespace={!r})
limit = dibs.Limit("vendor", rate=1, per=3600) if os.environ["DIBS_TEST_VERSION"] == "old" else None

@app.task(name="call", queue="calls", limit=limit)
def call() -> None: ...

@app.task(name="refused", limit=dibs.Limit("api", running=1))
def refused() -> None:
    if dibs.current_job().attempt == 1:
        raise dibs.Retry(delay=3600, pause_limit=True)
"""
RENAMED = """
import os, dibs
app = dibs.Dibs(namespace={!r})

@app.task(name="call", limit=dibs.Limit(os.environ["DIBS_TEST_VERSION"], ordered=True))
def call() -> None: ...
"""
PER_MACHINE = """
import os, dibs
app = dibs.Dibs(namespace={!r})
app.queue("gpu-*")
HOST = os.environ["DIBS_TEST_VERSION"]

@app.task(name="sync", limit=dibs.Limit(HOST, ordered=True).by("key"))
def sync(key: int, note: None = None) -> str:
    return HOST

def produce(key, **options):
    sync.using(id=f"{{HOST}}{{key}}", queue=f"gpu-{{HOST}}", **options).enqueue(key)
"""
MOVED = """
import dibs
app = dibs.Dibs(namespace={!r})
limits = {{{!r}: dibs.Limit("supplier", running=1, covers_children=True)}}

@app.task(name="page", queue="pages", limit=limits.get("page"))
def page() -> None: ...

@app.task(name="sync", limit=limits.get("sync"))
def sync() -> None:
    return page.prepare().output
"""
ENQUEUE = """
from shop import call, refused
refused.using(id="refused").enqueue()
for job in ("first", "second", "unwanted"):
    call.using(id=job, tags={"name": job}).enqueue()
"""


def machine(name, world, folder, release):
    (folder / "shop.py").write_text(PER_MACHINE.format(getattr(world, "namespace", "")))
    return Version(name, folder, {"DIBS_URL": world.url, "PYTHONPATH": str(folder)}, release)


def delayed_by_limit(app):
    return {each.name: each.delayed for each in app.broker.gate.report().limits if each.delayed}


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_old_jobs_leave_a_removed_rate_and_the_old_version_reads_the_overrules(shared_world, tmp_path):
    namespace = getattr(shared_world, "namespace", "")
    (tmp_path / "shop.py").write_text(APP.format(namespace))
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": "shop:app", "PYTHONPATH": str(tmp_path)}
    old, new = (Version(name, tmp_path, variables, "0.3.0") for name in ("old", "new"))

    with closing(Dibs(shared_world.url, namespace=namespace)) as app, ExitStack() as old_worker:
        old.python("-c", ENQUEUE)
        # In "calls", it would race the new worker, and give each job that it receives the rate again.
        old_worker.enter_context(old.worker("shop:app", "-q", "default"))
        until(lambda: app.job("refused").status() == "delayed")
        assert app.control.cancel(tags={"name": "unwanted"}) == 1

        with new.worker("shop:app"):
            if shared_world.name == "rabbitmq":
                old_worker.close()  # only the owner can reconcile
            until(lambda: app.job("first").status() == app.job("second").status() == "done")
            assert app.control.resume_limit("api") == app.control.retry("refused") == 1
            app.job("refused").result(TIMEOUT)

    records = json.loads(old.dibs("audit", "--json"))["records"]
    assert {record["action"] for record in records} == {"cancel", "resume-limit", "retry"}
    assert "resume-limit" in old.dibs("audit")


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", NEWEST])
@pytest.mark.parametrize("order", [1, -1], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_waiting_jobs_follow_the_newest_worker_of_either_version(shared_world, tmp_path, release, order):
    namespace = getattr(shared_world, "namespace", "")
    (tmp_path / "shop.py").write_text(RENAMED.format(namespace))
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    names = ["old", "new"][::order]
    first, second = (Version(name, tmp_path, variables, release) for name in names)

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:

        def wait_for_limit(name):
            until(lambda: delayed_by_limit(app) == {name: 3})
            until(lambda: not app.broker.examine().unreconciled)

        first.python("-c", "from shop import call; [call.using(delay=3600).enqueue() for _ in range(3)]")
        with first.worker("shop:app"):
            wait_for_limit(names[0])
            with second.worker("shop:app"):
                wait_for_limit(names[1])
            wait_for_limit(names[0])


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_a_deployment_that_the_release_has_undone_is_applied_again(shared_world, tmp_path, release):
    program = RENAMED.format("").replace("ordered=True)", 'ordered=True) if os.getenv("LIMITED") else None')
    (tmp_path / "shop.py").write_text(program)
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    old, new = Version("old", tmp_path, variables, release), Version("new", tmp_path, variables | {"LIMITED": "1"})

    with closing(Dibs(shared_world.url)) as app, old.worker("shop:app"):
        old.python("-c", "from shop import call; call.using(delay=3600).enqueue()")
        for _ in range(2):
            with new.worker("shop:app"):
                until(lambda: delayed_by_limit(app) == {"new": 1})
            until(lambda: delayed_by_limit(app) == {})


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("order", [1, -1], ids=["upgrade", "rollback"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_machines_of_both_versions_end_their_passes_and_holds(shared_world, tmp_path, release, order):
    namespace = getattr(shared_world, "namespace", "")
    versions = [machine(name, shared_world, tmp_path, release) for name in ("old", "new")][::order]
    for version in versions:
        version.python("-c", "import shop; shop.produce(0, delay=3600); shop.produce(1)")

    with closing(Dibs(shared_world.url, namespace=namespace)) as app, ExitStack() as workers:
        for name, version in zip(["old", "new"][::order], versions, strict=True):
            workers.enter_context(version.worker("shop:app", "-q", f"gpu-{name}"))
        for version in versions:
            version.python("-c", "import shop; shop.produce(2)")

        assert [app.job(job).result(TIMEOUT) for job in ("old1", "old2", "new1", "new2")] == ["old"] * 2 + ["new"] * 2
        until(lambda: not app.broker.examine().unreconciled)
        # The release decides for all queues if its worker is the newest, or on RabbitMQ the first and so the owner.
        if (order == 1) != (shared_world.name == "rabbitmq"):
            until(lambda: delayed_by_limit(app) == {"old": 1, "new": 1})


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_this_version_undoes_no_change_until_a_newer_worker_of_the_release_has_left(
    shared_world, tmp_path, release, monkeypatch
):
    monkeypatch.setattr(reconciler, "_CHECK_EVERY", 0.02)
    limit = Limit("new", ordered=True).by("key")
    with closing(Dibs(shared_world.url)) as app, closing(Shop(app)) as shop:
        app.queue("gpu-*")
        shop.task("sync", limit=limit).using(queue="gpu-new", delay=3600).enqueue(0)
        new = Worker(shop.consume("gpu-new"), 1, "sync", {"limit": limit}, queues=["gpu-new"]).catch_up()

        with machine("old", shared_world, tmp_path, release).worker("shop:app", "-q", "gpu-old"):
            until(lambda: delayed_by_limit(app) == {"old": 1})
            new.batches.clear()
            new.until(lambda: new.reconciler.standing.overruled)
            assert new.catch_up().batches == []

        new.until(lambda: delayed_by_limit(app) == {"new": 1})


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_a_replay_heals_a_flow_that_a_moved_limit_has_stranded(shared_world, tmp_path, release):
    namespace = getattr(shared_world, "namespace", "")
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    for module, task in (("before", "sync"), ("after", "page")):
        (tmp_path / f"{module}.py").write_text(MOVED.format(namespace, task))
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        app.queue("pages")
        old.python("-c", "from before import sync; sync.using(id='sync').enqueue()")
        with old.worker("before:app", "-q", "default"):
            until(lambda: app.job("sync").status() == "pending")
        with old.worker("after:app"):
            until(lambda: app.job("sync").status() == "dead" and app.broker.dead("pages", limit=1))

        with new.worker("after:app"):
            assert app.broker.replay("pages") == 1
            until(lambda: app.job("sync").status() == "done")
