"""A long job continues on another worker, on every broker."""

import signal

import pytest

from tests.crash import checkpoint_tasks
from tests.support.waiting import until


def start_on_one_of_two(stage, name):
    """Return the job, and the worker that runs it beside an idle one."""
    first = stage.worker("-p", "1", "--grace", "3600", module="checkpoint_tasks")
    task = checkpoint_tasks.declare(stage.app)[name].using(queue="left", priority=7, headers={"tenant": "acme"})
    job = task.enqueue(str(stage.directory / "gate"))
    stage.wait_for("item", 3)
    stage.worker("-p", "1", module="checkpoint_tasks")
    return job, first


def finish_on_the_other(stage, job):
    until(lambda: len({event.pid for event in stage.events("item")}) == 2)
    stage.open_gate()
    assert job.result(timeout=60) == [1, "left", 7, {"tenant": "acme"}]
    return [int(event.key) for event in stage.events("item")]


@pytest.mark.parametrize("name", ["plain", "unique"])
def test_a_stopped_job_continues_on_another_worker_and_repeats_nothing(stage, name):
    job, first = start_on_one_of_two(stage, name)

    first.signal(signal.SIGTERM)

    assert first.wait() == 0
    items = finish_on_the_other(stage, job)
    assert items == list(range(1, len(items) + 1))
    assert [event.key for event in stage.events("hook")] == ["enter", "exit"] * 2
    until(lambda: [run.outcome for run in job.info().runs] == ["interrupted", "done"])
    assert stage.app.control.errors().groups == []


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_a_killed_job_continues_from_its_stored_checkpoint(stage):
    job, first = start_on_one_of_two(stage, "plain")
    until(lambda: job.info().checkpoints.get("last", 0) > 3)
    stored = job.info().checkpoints["last"]

    first.kill()

    items = finish_on_the_other(stage, job)
    assert set(items) == set(range(1, max(items) + 1))
    assert items.count(stored) == 1


@pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)
def test_jobs_that_advance_between_two_kills_continue_side_by_side(stage):
    task = checkpoint_tasks.declare(stage.app)["plain"].using(queue="left")
    jobs = [task.enqueue(str(stage.directory / "gate")) for _ in range(2)]

    def wait_until_both_advance():
        stored = [job.info().checkpoints.get("last", 0) for job in jobs]
        for job, before in zip(jobs, stored, strict=True):
            until(lambda job=job, before=before: job.info().checkpoints.get("last", 0) > before)

    for _ in range(3):
        worker = stage.worker("-p", "1", "-c", "2", module="checkpoint_tasks")
        wait_until_both_advance()
        worker.kill()

    assert [job.info().crashes for job in jobs] == [0, 0]


def restart_until_ended(stage, *, bad_row, end):
    """Return the status of a job that kills its workers, and the number of deaths. Give up after 20."""
    job = checkpoint_tasks.declare(stage.app)["killer"].enqueue(bad_row, end)
    while stage.status(job.id) not in ("done", "dead") and (deaths := len(stage.events("death"))) < 20:
        stage.start_worker("-p", "1", module="checkpoint_tasks")
        until(lambda: len(stage.events("death")) > deaths or stage.status(job.id) in ("done", "dead"))
    return job.info(), len(stage.events("death"))


def test_a_row_that_always_kills_the_worker_buries_its_job_however_quick_the_saves_are(stage):
    info, deaths = restart_until_ended(stage, bad_row=30, end=1000)

    assert (info.reason, info.checkpoints) == ("crashed", {"last": 30})
    assert deaths <= (14 if stage.world.name == "rabbitmq" else 9)  # ten or seven, unless the machine stalls


def test_a_job_that_kills_its_worker_after_every_fifty_quick_rows_finishes(stage):
    info, _ = restart_until_ended(stage, bad_row=1000, end=400)

    assert info.status == "done"
