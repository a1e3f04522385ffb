"""The released version retries, replays and removes jobs that have tags."""

import sqlite3
from contextlib import closing

from dibs import Dibs
from dibs.model.message import new_id
from tests.compat.test_versions import APP, Version
from tests.conformance.asking import found
from tests.waiting import until


def test_tags_survive_the_old_version_and_go_with_the_jobs_that_it_removes(shared_world, tmp_path):
    namespace = f"t{new_id()[-12:]}"
    old = Version("old", tmp_path, {"DIBS_URL": shared_world.url, "DIBS_APP": APP, "DIBS_TEST_NAMESPACE": namespace})

    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        fragile, second_try = (
            app.task(name=name, tags="key")(lambda key: None) for name in ("fragile", "second_try")
        )

        def tagged(status=None):
            return sorted(found(app, status=status, tags={"key": "k*"}))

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
