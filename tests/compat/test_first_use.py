"""What meets the newest release's data before a new worker has: a read in a transaction, and a restore."""

import sqlite3
import subprocess
from contextlib import closing

import pytest

from dibs import Dibs, Stream
from tests.compat.releases import NEWEST, PYTHONS
from tests.support.postgres_node import programs

PROGRAM = """
import sys
from dibs import Dibs
app = Dibs(sys.argv[1])
work = app.task(name="work")(lambda: 7)
work.using(id="done").enqueue()
app.drain()
work.using(id="waiting").enqueue()
"""

pytestmark = pytest.mark.parametrize("release", [NEWEST])


def store_jobs(release, url):
    subprocess.run([PYTHONS[release], "-c", PROGRAM, url], check=True)


def test_the_first_read_of_an_sqlite_file_may_be_inside_the_callers_write_transaction(release, tmp_path):
    url = f"sqlite:///{tmp_path}/dibs.db"
    store_jobs(release, url)

    with closing(Dibs(url)) as app, closing(sqlite3.connect(tmp_path / "dibs.db")) as own:
        own.execute("BEGIN IMMEDIATE")
        done = app.job("done")
        assert (done.status(), done.result(0), done.info().task) == ("done", 7, "work")
        assert [info.id for info in app.jobs(status="ready").jobs] == ["waiting"]
        own.rollback()

        assert list(done.stream(Stream[str]("text"))) == []
        assert app.control.purge("default") == 1


@pytest.mark.parametrize(("schema", "first"), [("public", "SELECT"), ("dibs", "DROP SCHEMA dibs CASCADE")])
def test_a_backup_is_restored_over_the_upgraded_schema_in_one_transaction(
    release, postgres_world, tmp_path, schema, first
):
    url, dump = f"{postgres_world.url}?schema={schema}", tmp_path / "dump"
    store_jobs(release, url)
    subprocess.run([programs() / "pg_dump", "-Fc", "-f", dump, postgres_world.url], check=True)
    with closing(Dibs(url)) as app:
        app.job("waiting").cancel()
    postgres_world.sql(first)

    subprocess.run(
        [programs() / "pg_restore", "--clean", "--if-exists", "-1", "-d", postgres_world.url, dump], check=True
    )

    with closing(Dibs(url)) as app:
        app.task(name="work")(lambda: 8)
        app.drain()
        assert [app.job(name).result(0) for name in ("done", "waiting")] == [7, 8]
