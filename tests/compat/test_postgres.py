"""Version 0.3.0 and this one in one PostgreSQL schema: an upgrade under a running worker, and kills."""

from contextlib import closing

import psycopg
import pytest

from dibs import Dibs
from tests.compat.releases import PYTHONS
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import Worker

APP = """
import os, pathlib, time
from dibs import Dibs
app = Dibs()

@app.task(name="hold")
def hold():
    first = pathlib.Path("first")
    if not first.exists():
        first.touch()
        time.sleep(600)
    return os.getppid()
"""
NEW_FUNCTIONS = "SELECT count(*) FROM pg_proc WHERE proname = 'dibs_suspects_2'"


@pytest.fixture
def start(postgres_world, tmp_path):
    (tmp_path / "shop.py").write_text(APP)

    def start_worker(version):
        python = {"python": PYTHONS["0.3.0"]} if version == "old" else {}
        environment = {"DIBS_URL": postgres_world.url}
        return Worker("shop:app", "-p", "1", directory=tmp_path / "logs", env=environment, cwd=tmp_path, **python)

    return start_worker


@pytest.fixture
def app(postgres_world):
    with closing(Dibs(postgres_world.url)) as made:
        made.task(name="hold")(lambda: None)
        yield made


@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
def test_each_version_takes_over_from_a_killed_worker_of_the_other(start, app, tmp_path, first, second):
    with start(first) as killed:
        killed.wait_ready()
        job = app.tasks["hold"].enqueue()
        until((tmp_path / "first").exists)

        with start(second) as heir:
            heir.wait_ready()
            killed.kill()

            assert job.result(TIMEOUT) == heir.pid


def test_an_enqueue_in_a_transaction_needs_no_upgrade_of_the_schema(start, app, postgres_world, tmp_path):
    (tmp_path / "first").touch()
    with start("old") as worker, psycopg.connect(postgres_world.url) as connection:
        worker.wait_ready()

        (job,) = app.enqueue_in(connection, [app.tasks["hold"].prepare()])
        connection.commit()

        assert postgres_world.sql(NEW_FUNCTIONS) == [(0,)]
        assert job.result(TIMEOUT) == worker.pid
        assert postgres_world.sql(NEW_FUNCTIONS) == [(1,)]
