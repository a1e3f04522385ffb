"""Hooks in real workers: interleaved jobs, and deaths that no task code sees."""

import signal
import socket

from dibs.worker.supervisor.crashes import CRASH_LIMIT
from tests.support.waiting import job, until
from tests.support.workers import is_alive

HEADERS = {"tenant": "acme", "dibs-tags": {"order": "7"}}
LAST_CHANCE = {"task": "kill", "headers": HEADERS, "crashes": CRASH_LIMIT - 1}


def keys(stage, kind, count):
    return sorted(event.key for event in stage.wait_for(kind, count))


def test_interleaved_jobs_keep_their_tenants_and_crashes_and_time_limits_are_reported(stage):
    worker = stage.worker("-p", "1", "-c", "2", module="hooked_tasks")
    meet, hang = (stage.app.task(name=name)(lambda: None) for name in ("meet", "hang"))
    name = f"{socket.gethostname()}:{worker.pid}"

    jobs = [meet.using(headers={"tenant": tenant}).enqueue() for tenant in "ab"]
    assert [each.result(timeout=60) for each in jobs] == [("a", name), ("b", name)]
    stage.app.broker.send([job("default", b'{"args": [false]}', id="killer", **LAST_CHANCE)])
    stage.wait_for("dead", 1)
    hang.using(id="slow", timeout=0.05, tags={"order": 8}).enqueue()

    assert keys(stage, "dead", 2) == ["killer crashed acme", "slow failed None"]
    assert keys(stage, "sentry", 2) == ["killer 7", "slow 8"]


def test_a_job_that_kills_the_whole_worker_is_reported(stage):
    stage.app.broker.send([job("default", b'{"args": [true]}', id="killer", is_suspect=True, **LAST_CHANCE)])

    for _ in range(10):
        worker = stage.start_worker("-p", "1", module="hooked_tasks")
        until(lambda pid=worker.pid: stage.events("dead") or not is_alive(pid))
        if stage.events("dead"):
            break
        assert worker.wait() == -signal.SIGKILL

    assert keys(stage, "dead", 1) == ["killer crashed acme"]
    assert keys(stage, "sentry", 1) == ["killer 7"]
