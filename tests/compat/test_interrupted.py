"""A release's move or cancel is killed between two of its transactions, and this version completes it."""

import subprocess
from contextlib import closing

import pytest

from dibs import Dibs
from tests.compat import tables
from tests.compat.releases import BROKERS, releases_from
from tests.compat.versions import Version
from tests.support.waiting import until

DIE_AT = """
import os, sys, threading
def die_at(function):
    def watch(frame, event, argument):
        if event == "call" and frame.f_code.co_name == function:
            os._exit(9)
    threading.setprofile_all_threads(watch)
"""
QUEUES = "ready", "parked", "delayed", "dead"
ENQUEUE = """
import dibs
app = dibs.Dibs()
def enqueue(queue, delay=None, **options):
    app.task(name=queue, queue=queue, **options)(lambda number: 1 / 0).using(id=queue, delay=delay).enqueue(1)
enqueue("dead", retries=0)
app.drain()
enqueue("ready")
enqueue("delayed", delay=3600)
enqueue("parked", **{"unique": True} if hasattr(dibs, "Unique") else {})
"""
MOVE = f"""{DIE_AT}
import runpy
die_at("let_go")
runpy.run_module("dibs", run_name="__main__")
"""
CANCEL = f"""{DIE_AT}
import dibs
app = dibs.Dibs()
work = app.task(name="work")(lambda parts=(): None)
job = work.using(id="flow").enqueue([work.prepare().output for _ in range(4000)])
die_at("complete_cancels")
job.cancel()
"""


def run_until_killed(version, *arguments):
    with pytest.raises(subprocess.CalledProcessError, match="exit status 9"):
        version.python("-c", *arguments)


@pytest.mark.parametrize(
    ("release", "shared_world"),
    [(release, broker) for release, brokers in BROKERS.items() for broker in brokers if broker != "rabbitmq"],
    indirect=["shared_world"],
)
def test_a_move_goes_on_that_has_stored_jobs_in_the_target_and_not_deleted_them(
    release, shared_world, tmp_path, request
):
    source, target = shared_world.url, f"sqlite:///{tmp_path}/target.db"
    if shared_world.name == "sqlite" and "postgres" in BROKERS[release]:
        target = request.getfixturevalue("postgres_world").url
    old = Version(release, tmp_path, {"DIBS_URL": source})
    old.python("-c", ENQUEUE)
    for queue in QUEUES:
        run_until_killed(old, MOVE, "move", source, target, "--queue", queue, "--yes")
    assert tables.sql(shared_world, "SELECT count(*) FROM dibs_jobs WHERE state = 2") == [(len(QUEUES),)]

    new = Version(None, tmp_path, {})
    for url in (source, target):
        new.dibs("migrate", "--url", url)
    new.dibs("move", source, target, "--yes")

    with closing(Dibs(source)) as left, closing(Dibs(target)) as app:
        assert left.jobs().jobs == []
        found = {job.id: job.status for job in app.jobs().jobs}
        assert found == {"ready": "ready", "parked": "ready", "delayed": "delayed", "dead": "dead"}
        for queue in QUEUES:
            app.task(name=queue, queue=queue, unique=queue == "parked")(lambda number: number)
        assert (app.control.replay("dead"), app.control.retry("delayed"), len(app.drain())) == (1, 1, 4)
        assert [app.job(queue).result(0) for queue in QUEUES] == [1] * 4


@pytest.mark.parametrize("release", releases_from("0.4.0"))
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_a_worker_completes_the_cancel_of_a_large_flow(release, shared_world, tmp_path):
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}
    run_until_killed(Version(release, tmp_path, variables), CANCEL)
    assert "dibs_cancel_backlog" not in tables.find_empty(shared_world)
    (tmp_path / "idle.py").write_text("import dibs\napp = dibs.Dibs()\napp.queue('other')")

    with Version(None, tmp_path, variables).worker("idle:app"), closing(Dibs(shared_world.url)) as app:
        until(lambda: app.job("flow").status() == "cancelled")
        until(lambda: app.control.flow("flow").counts == {"cancelled": 4001})
