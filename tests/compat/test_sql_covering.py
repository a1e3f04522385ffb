"""Version 0.3.0 beside jobs that cover their children. It may free a key early, but it strands no job."""

import sqlite3
from contextlib import closing

import pytest

from dibs import Dibs, Limit, Unique
from dibs.brokers.sql.consumer import pruner
from tests.compat.versions import Version
from tests.conformance.flowing import Mill, shape
from tests.conftest import make_world
from tests.support.flow_tables import count_rows
from tests.support.waiting import until

OLD_APP = """
import time, dibs
app = dibs.Dibs()

@app.task(name="number", queue="parts")
def number(value: int) -> int:
    if value < 0:
        raise dibs.Bury("negative")
    while value == 0:
        time.sleep(0.01)
    return value

@app.task(name="parent", limit=dibs.Limit("shop", ordered=True).by("key"))
def parent(position=0, key="k"):
    return "old"
"""


@pytest.fixture(params=["sqlite", "postgres"])
def mill(request):
    with closing(make_world(request.param, request)) as world, closing(Dibs(world.url)) as app:
        mill = Mill(app)
        mill.url = world.url
        yield mill


@pytest.fixture
def old(mill, tmp_path):
    (tmp_path / "released.py").write_text(OLD_APP)
    variables = {"DIBS_URL": mill.url, "DIBS_APP": "released:app", "PYTHONPATH": str(tmp_path)}
    return Version("old", tmp_path, variables, "0.3.0")


def cover(mill, *children):
    """Return a pending job for each child, and a job that waits behind each."""
    task = mill.returning(
        *(child.output for child in children),
        limit=Limit("shop", ordered=True, covers_children=True).by("key"),
    )
    parents = [task.enqueue(key, key) for key in range(len(children))]
    waiting = [task.enqueue(10 + key, key) for key in range(len(children))]
    mill.serve("pending", *parents)
    assert {job.status() for job in waiting} == {"ready"}
    return parents, waiting


def test_a_key_is_free_when_the_old_version_releases_stalls_or_cancels_its_job(mill, old, monkeypatch):
    parents, waiting = cover(mill, mill.part(1), mill.part(-1), mill.part(2))

    old.dibs("cancel", parents[2].id)
    old.dibs("worker", "released:app", "-p", "1", "-q", "parts", "--burst")

    mill.serve("done", parents[0], *waiting)
    assert [job.status() for job in parents] == ["done", "dead", "cancelled"]
    mill.app.broker.replay("parts")
    assert mill.result(parents[1]) == -1
    monkeypatch.setattr(pruner, "FLOW_KEEP", 0)
    until(lambda: not mill.app.drain() and count_rows(mill, "dibs_covers") == [0])


def test_after_a_rollback_all_jobs_of_a_key_end_and_a_cancelled_one_never_runs(mill, old):
    (parent,), (waiting,) = cover(mill, mill.part(1))
    endless = mill.part(0, priority=0)
    cancelled = mill.number.using(after=endless.ended).enqueue(1)

    with old.worker("released:app"):
        mill.has("running", endless)
        cancelled.cancel()

        mill.has("done", parent, waiting)
        assert not mill.has("cancelled", cancelled).runs


def test_the_first_call_on_an_old_file_can_be_a_unique_one_in_a_transaction(tmp_path):
    url = f"sqlite:///{tmp_path}/old.db"
    Version("old", tmp_path, {"DIBS_URL": url}, "0.3.0").python("-c", "import dibs; dibs.Dibs().broker.pause('a')")

    with closing(Dibs(url)) as app, closing(sqlite3.connect(tmp_path / "old.db")) as connection:
        task = app.task(name="sync", unique=Unique(while_running="skip"))(lambda: None)
        connection.execute("BEGIN IMMEDIATE")
        (job,) = app.enqueue_in(connection, [task.prepare()])
        connection.commit()

        assert job.status() == "ready"


def test_the_old_version_continues_a_flow_that_remembers_a_fan_out(mill, old):
    mill.broken = {-1}
    earlier = mill.number.prepare(-1)
    job = mill.returning(mill.part(5).output).using(after=earlier.ended).enqueue()
    mill.serve("dead", earlier)
    until(lambda: mill.serve("pending", job) or job.info().runs)

    old.dibs("dead", "drop", earlier.id, "--yes")
    old.dibs("worker", "released:app", "-p", "1", "--burst")

    assert job.result(60) == 5
    assert shape(mill.app.control.flow(job.id)) == [("number", 1, []), ("parent", 1, [0]), ("number", 1, [1])]
