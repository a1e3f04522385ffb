"""Streams beside the newest release, which knows no journal."""

from contextlib import closing

import pytest

from dibs import Dibs
from tests.compat.releases import NEWEST
from tests.compat.versions import Version
from tests.support.streams import WORDS, Follower, Writer, read
from tests.support.waiting import receive, until

APP = """
import dibs
app = dibs.Dibs(namespace={!r})
say = app.task(name="say")(lambda word: "old")
"""
pytestmark = pytest.mark.parametrize("release", [NEWEST])


def say(word):
    WORDS.write(word)


@pytest.fixture
def old(shared_world, tmp_path, release):
    (tmp_path / "released.py").write_text(APP.format(getattr(shared_world, "namespace", "")))
    return Version("old", tmp_path, {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}, release)


@pytest.fixture
def app(shared_world, old):
    old.dibs("worker", "released:app", "-p", "1", "--burst")  # the release creates the tables
    with closing(Dibs(shared_world.url, namespace=getattr(shared_world, "namespace", ""))) as made:
        made.task(name="say")(say)
        yield made


def count_entries(app):
    return app.broker.ledger._read(lambda tables: tables.execute("SELECT count(*) FROM dibs_journal").fetchone()[0])


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_the_release_finishes_a_job_that_has_written_and_reads_its_status(app, old):
    job = app.tasks["say"].enqueue("half")
    with closing(app.broker.consume(["default"], limit=1)) as consumer:
        Writer(consumer, *receive(consumer, 1)).write("half")
        Follower(job).await_items("half")

    with old.worker("released:app"):
        assert job.result(60) == "old"

    assert old.dibs("result", job.id, "--app", "released:app") == '"old"\n'


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_the_journals_of_jobs_that_the_release_has_deleted_reach_no_reader_and_are_swept(app, old):
    task = app.tasks["say"]
    for job_id in ("gone", "silent", "reused"):
        task.using(id=job_id, keep=2).enqueue("secret")
    kept = task.enqueue("kept")
    app.drain()
    with old.worker("released:app"):
        until(lambda: len(app.jobs().jobs) == 1)
    assert count_entries(app) == 8

    silent, reused = task.using(id="silent", delay=3600).enqueue(""), task.using(id="reused").enqueue("new")
    reader = Follower(reused)
    app.drain()

    assert (reader.finish(), reader.chunks, read(kept)) == (["new"], [(0, ["new"])], ["kept"])
    assert (silent.cancel(), read(silent)) == ("cancelled", [])
    assert count_entries(app) == 6
