"""`on_crash="bury"` with real workers: a lost run is not repeated, and every other job runs."""

import os
import signal

import pytest

from dibs import BadOption, Checkpoint, Dibs
from tests.crash import once_tasks
from tests.crash.conftest import on_one_broker
from tests.support.waiting import TIMEOUT, until


def start_worker(stage, *options):
    return stage.worker("-p", "1", *options, module="once_tasks")


def enqueue(stage, **names):
    """Enqueue a job for each key, of the named task. They run until the gate opens."""
    tasks = once_tasks.declare(stage.app)
    return [tasks[name].enqueue(key, str(stage.directory / "gate")) for key, name in names.items()]


def starts(stage):
    return sorted(event.key for event in stage.events("start"))


def assert_buried(stage, job, cause):
    info = stage.wait_for_status(job.id, "dead")
    assert info.reason == "crashed"
    assert 'on_crash="bury"' in info.error
    assert cause in info.error


@pytest.mark.parametrize("name", ["plain", "ordered"])
def test_a_killed_workers_job_is_buried_and_runs_again_only_by_a_replay(stage, name):
    first = start_worker(stage, "-c", "1")
    started, waiting = enqueue(stage, started=name, waiting=name)
    stage.wait_for("start", 1)

    first.kill()
    stage.open_gate()
    start_worker(stage)

    assert_buried(stage, started, "worker died")
    assert waiting.result(timeout=TIMEOUT) == "waiting"
    assert stage.wait_for("dead", 1)[0].key == started.id
    assert starts(stage) == ["started", "waiting"]
    assert stage.app.broker.replay("default") == 1
    stage.wait_for_status(started.id, "done")


def test_a_job_that_expires_after_its_crash_is_not_reported_as_unstarted(stage, monkeypatch):
    worker = start_worker(stage, "-c", "1")
    task, gate = once_tasks.declare(stage.app)["plain"], str(stage.directory / "gate")
    started = task.using(expires=3600).enqueue("started", gate)
    stage.wait_for("start", 1)
    unstarted = task.using(expires=3600).enqueue("unstarted", gate)

    worker.kill()
    monkeypatch.setenv("DIBS_TEST_TOMORROW", "1")
    start_worker(stage)

    assert_buried(stage, started, "worker died")
    assert stage.wait_for_status(unstarted.id, "dead").reason == "expired"


def test_a_killed_member_of_a_flow_stalls_it_until_its_replay(stage):
    first = start_worker(stage)
    task, gate = once_tasks.declare(stage.app)["plain"], str(stage.directory / "gate")
    last = task.enqueue(task.prepare("member", gate).output, gate)
    stage.wait_for("start", 1)

    first.kill()
    stage.open_gate()
    start_worker(stage)

    stage.wait_for("dead", 1)
    assert starts(stage) == ["member"]
    assert stage.app.broker.replay("default") == 1
    assert stage.wait_for_status(last.id, "done")


@on_one_broker
@pytest.mark.parametrize("has_loop", [False, True])
def test_a_killed_executor_buries_only_the_jobs_with_the_option(stage, has_loop, monkeypatch):
    if has_loop:
        monkeypatch.setenv("DIBS_TEST_COROUTINES", "1")
    start_worker(stage, "-c", "3")
    once, again = enqueue(stage, once="plain", again="rerun")
    task = stage.app.task(name="coroutine")(once_tasks.await_gate) if has_loop else stage.app.get_task("plain")
    other = task.enqueue("other", str(stage.directory / "gate"))

    os.kill(stage.wait_for("start", 3)[0].pid, signal.SIGKILL)

    assert_buried(stage, once, "executor died")
    assert_buried(stage, other, "executor died")
    stage.wait_for("start", 4)
    stage.open_gate()
    assert again.result(timeout=TIMEOUT) == "again"
    assert starts(stage) == ["again", "again", "once", "other"]


def test_a_job_runs_if_its_executor_dies_between_its_mark_and_its_start(stage, monkeypatch):
    monkeypatch.setenv("DIBS_TEST_DIES_ASKING", "1")
    start_worker(stage, "-c", "1")
    stage.open_gate()

    (job,) = enqueue(stage, once="plain")

    assert job.result(timeout=TIMEOUT) == "once"
    assert (len(stage.events("died")), starts(stage)) == (1, ["once"])


def test_a_job_that_outlasts_the_grace_period_is_buried(stage):
    worker = start_worker(stage, "-c", "2", "--grace", "0")
    (job,) = enqueue(stage, once="plain")
    stage.wait_for("start", 1)

    worker.signal(signal.SIGTERM)

    assert worker.wait() == 0
    assert "grace period" in worker.log
    start_worker(stage)  # on a loaded machine, the first worker may have had no time to store the death
    assert_buried(stage, job, "")
    assert starts(stage) == ["once"]


@on_one_broker
def test_a_job_is_buried_if_its_neighbour_ignores_a_cancel(stage):
    start_worker(stage, "-c", "2")
    job, neighbour = enqueue(stage, once="plain", neighbour="stubborn")
    stage.wait_for("start", 2)

    neighbour.cancel()

    assert_buried(stage, job, "another job ignored")
    until(lambda: stage.status(neighbour.id) == "cancelled")


@on_one_broker
def test_a_snooze_and_a_failure_still_run_the_job_again(stage):
    start_worker(stage, "-c", "1")

    job = once_tasks.declare(stage.app)["moody"].enqueue()

    assert job.result(timeout=TIMEOUT) == [2, 1]


def test_a_task_with_a_checkpoint_must_turn_the_option_off():
    app = Dibs("memory://", defaults={"on_crash": "bury"})

    def walk(*, last: Checkpoint[int] = Checkpoint(0)) -> None: ...

    with pytest.raises(BadOption, match='Set on_crash="rerun" on this task'):
        app.task(name="walk")(walk)
    app.task(name="walk", on_crash="rerun")(walk)
