"""The released version retries, replays and removes jobs that have tags."""

import sqlite3
from contextlib import closing
from subprocess import PIPE, Popen

import pytest

from dibs import Dibs, Prefix
from dibs.model.message import new_id
from tests.compat.releases import PYTHONS
from tests.compat.versions import APP, Version
from tests.conformance.asking import found
from tests.support.waiting import until


def test_tags_survive_the_old_version_and_go_with_the_jobs_that_it_removes(shared_world, tmp_path, release):
    namespace = f"t{new_id()[-12:]}"
    variables = {"DIBS_URL": shared_world.url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": namespace}
    old = Version("old", tmp_path, variables, release)

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        fragile, second_try = (
            app.task(name=name, tags="key")(lambda key: None) for name in ("fragile", "second_try")
        )

        def tagged(status=None):
            return sorted(found(app, status=status, tags={"key": Prefix("k")}))

        with old.worker():
            second_try.using(id="retried").enqueue("k1")
            fragile.using(id="replayed").enqueue("k2")
            fragile.using(id="dropped").enqueue("k3")
            until(lambda: tagged("dead") == ["dropped", "replayed"])
            until(lambda: [each.id for each in app.control.dead(tags={"key": "k3"})] == ["dropped"])
            (tmp_path / "fixed").touch()
            old.dibs("dead", "replay", "replayed", "--yes")
            old.dibs("dead", "drop", "dropped", "--yes")
            until(lambda: tagged() == tagged("done") == ["replayed", "retried"])

        assert old.step("statuses", "replayed", "retried") == ["done", "done"]
        if shared_world.name == "sqlite":
            app.drain()
            with closing(sqlite3.connect(shared_world.path)) as file:
                assert sorted(file.execute("SELECT job FROM dibs_tags")) == [("replayed",), ("retried",)]


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_both_versions_can_use_one_index_file_at_the_same_time(shared_world, tmp_path, release):
    url, namespace = f"{shared_world.url}?index={tmp_path}/index.db", shared_world.namespace
    reader = (
        "import dibs, sys\n"
        f"app = dibs.Dibs({url!r}, namespace={namespace!r})\n"
        "for line in sys.stdin: print(app.broker.ledger.job(line.strip()) is not None, flush=True)"
    )
    with (
        closing(Dibs(url, namespace=namespace)) as app,
        Popen([PYTHONS[release], "-c", reader], stdin=PIPE, stdout=PIPE, text=True) as old,
    ):
        work = app.task(name="work", tags="key")(lambda key: None)

        def old_knows(job):
            print(job.id, file=old.stdin, flush=True)
            return old.stdout.readline() == "True\n"

        first = work.enqueue(1)
        until(lambda: old_knows(first))
        assert found(app, tags={"key": 1}) == [first.id]
        second = work.enqueue(2)
        until(lambda: old_knows(second))
        assert found(app, tags={"key": Prefix("")}) == [second.id, first.id]
