"""A deployment with real workers that kills a schedule's job and moves its task."""

import subprocess
import sys
from contextlib import closing

import pytest

from dibs import Dibs, Every
from dibs.model.message import new_id
from tests.support.waiting import until
from tests.support.workers import Worker

SHOP = """
import os, pathlib, time
from dibs import Dibs, Every

app, queue = Dibs(namespace=os.environ["NAMESPACE"]), os.environ["QUEUE"]

@app.task(queue=queue)
def report():
    pathlib.Path(queue).touch()
    time.sleep(600 * (queue == "default"))

if queue == "never":
    app.schedules.declare("nightly", Every(days=1), report.prepare())
"""


@pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)  # RabbitMQ waits ten seconds for a reconnect
def test_a_stored_schedule_follows_its_task_although_its_killed_job_stays_behind(shared_world, tmp_path):
    def start(queue):
        env = {"DIBS_URL": shared_world.url, "NAMESPACE": app.namespace, "QUEUE": queue}
        return Worker("shop:app", "-p", "1", directory=tmp_path / "logs", env=env, cwd=tmp_path)

    (tmp_path / "shop.py").write_text(SHOP)
    with closing(Dibs(shared_world.url, namespace=f"t{new_id()[-12:]}")) as app:
        app.schedules.put("report", Every(seconds=1), app.task(name="shop.report")(lambda: None).prepare())
        with start("default"):
            until((tmp_path / "default").exists)

        with start("reports") as worker:
            until((tmp_path / "reports").exists)

    assert worker.log.count("later ticks do not wait for it") == 1


def test_the_doctor_names_a_declared_schedule_that_no_worker_has_stored(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(SHOP)
    for name, value in {"DIBS_URL": f"sqlite:///{tmp_path}/dibs.db", "NAMESPACE": "", "QUEUE": "never"}.items():
        monkeypatch.setenv(name, value)
    with closing(Dibs()) as app:
        app.control.resume("never")  # creates the file

    command = [sys.executable, "-m", "dibs", "doctor", "--app", "shop:app"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120)

    assert "1 schedule will not tick: 'nightly'" in done.stdout
