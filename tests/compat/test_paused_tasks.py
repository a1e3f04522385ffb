"""A paused task after a rollback to version 0.2.0."""

from contextlib import closing

from dibs import Dibs, Limit
from dibs.brokers.sql.pauses import pause_table
from tests.compat.versions import Version
from tests.support.waiting import until

OLD_APP = """
import dibs
app = dibs.Dibs(namespace={!r})
app.task(name="plain")(lambda: "old")
app.task(name="limited", limit=dibs.Limit("one", running=1))(lambda: "old")
"""


def test_the_released_version_runs_the_jobs_of_a_paused_task(shared_world, tmp_path, monkeypatch):
    monkeypatch.setattr(pause_table, "LONGEST_DELAY", 0.05)
    namespace = getattr(shared_world, "namespace", "")
    (tmp_path / "released.py").write_text(OLD_APP.format(namespace))
    old = Version("old", tmp_path, {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path)}, "0.2.0")
    with closing(Dibs(shared_world.url, namespace=namespace)) as app:
        plain = app.task(name="plain")(lambda: "new")
        limited = app.task(name="limited", limit=Limit("one", running=1))(lambda: "new")
        jobs = [plain.enqueue(), limited.enqueue()]
        app.control.pause_task("plain")
        app.control.pause_task("limited")

        with old.worker("released:app"):
            until(lambda: all(job.status() == "done" for job in jobs))

        assert [job.result(60) for job in jobs] == ["old", "old"]
