"""`--max-idle` with real workers: through outages, and while jobs keep arriving."""

import random
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from tests.support.proxy import Proxy
from tests.support.workers import is_alive

MAX_IDLE = 3


@contextmanager
def refusing(proxy):
    proxy.refuse()
    proxy.cut()
    yield
    proxy.accept()


@pytest.mark.parametrize("outage", [refusing, Proxy.silence])
@pytest.mark.parametrize("shared_world", ["postgres", "rabbitmq"], indirect=True)
def test_a_worker_outlasts_an_outage_and_runs_the_job_that_came_meanwhile(stage, outage):
    port = urlsplit(stage.world.url).port
    with Proxy(port) as proxy:
        url = stage.world.url.replace(f":{port}", f":{proxy.port}")
        worker = stage.worker("-p", "1", "-q", "default", "--max-idle", str(MAX_IDLE), "--url", url)
        with outage(proxy):
            time.sleep(2 * MAX_IDLE)
            assert "stopping" not in worker.log
            stage.enqueue("work", "late")

        assert worker.wait(120) == 0

    assert [event.key for event in stage.events("end")] == ["late"]


def test_a_worker_waits_for_a_job_that_is_due_soon_and_not_for_a_later_one(stage):
    first = stage.enqueue_gated("first")
    worker = stage.worker("-p", "1", "-q", "default", "--max-idle", str(MAX_IDLE))
    stage.wait_for_status(first, "running")
    work = stage.app.tasks["tests.crash.tasks.work"]
    later = work.using(delay=4000).enqueue("later")
    work.using(delay=1).enqueue("soon")

    stage.open_gate()

    assert worker.wait(120) == 0
    assert [event.key for event in stage.events("end")] == ["first", "soon"]
    assert later.status() == "delayed"


def test_jobs_that_arrive_while_workers_exit_run_once_in_their_first_attempt(stage):
    dice, ids = random.Random(115), []
    for _ in range(6):
        worker = stage.worker("-p", "1", "-q", "default", "--max-idle", "0.1")
        pause = dice.uniform(0.07, 0.1)
        while is_alive(worker.pid):
            ids.append(stage.enqueue("work", str(len(ids))))
            pause = 0.002 if "stopping" in worker.log else pause * 1.05
            time.sleep(pause)
        assert worker.wait() == 0

    assert stage.start_worker("-p", "1", "-q", "default", "--burst").wait(120) == 0

    assert sorted(int(event.key) for event in stage.events("start")) == list(range(len(ids)))
    assert {stage.wait_for_status(each, "done").attempt for each in ids} == {1}
