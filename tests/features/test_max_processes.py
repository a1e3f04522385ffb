"""`--max-processes 1` never loads a model twice, and every job still ends."""

import signal

import pytest
from msgspec.structs import replace

from dibs.model.message import now_ms
from tests.features.large_workers import stage_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, until

ON_SQLITE = pytest.mark.parametrize("shared_world", ["sqlite"], indirect=True)
ONE = "--max-processes", "1"


@pytest.mark.parametrize("options", [(), ("--preload", "-c", "4")], ids=["one slot", "preload"])
def test_suspects_run_in_the_only_executor(stage, options):
    tasks = stage.tasks
    calls = [tasks.crash.prepare("once", 1), tasks.metered.prepare("metered", 1), tasks.crash.prepare("always", 9)]
    *crashing, killer = stage.app.enqueue_many(calls)
    others = stage.app.enqueue_many([tasks.nap.prepare() for _ in range(6)])

    stage.start_worker(*ONE, *options)

    assert [job.result(TIMEOUT) for job in (*crashing, *others)] == [None] * 8
    until(lambda: killer.status() == "dead")
    assert stage.seen("second copy") == []


@ON_SQLITE
@pytest.mark.parametrize("cause", ["cancel", "time limit", "--max-jobs"])
def test_a_replacement_waits_for_the_last_job_of_the_old_executor(stage, cause):
    tasks = stage.tasks
    worker = stage.start_worker(*ONE, "-c", "2", *(["--max-jobs", "2"] if cause == "--max-jobs" else []))
    long = tasks.wait.enqueue("long")
    until(stage.seen)
    if cause == "cancel":
        cancelled = tasks.wait.enqueue("cancelled", "never")
        until(lambda: "cancelled" in stage.seen())
        cancelled.cancel()
    else:
        tasks.hasty.enqueue("late", "never") if cause == "time limit" else tasks.touch.enqueue()
    until(lambda: "will be replaced" in worker.log)
    (old,), later = worker.executors, tasks.touch.enqueue()

    stage.tell("go")

    assert (long.result(TIMEOUT), later.result(TIMEOUT)) == (None, None)
    assert (old in worker.executors, stage.seen().count("long"), stage.seen("second copy")) == (False, 1, [])


@ON_SQLITE
def test_new_jobs_do_not_keep_a_suspect_from_the_only_executor(stage):
    stage.start_worker(*ONE, "-c", "4")
    long = stage.tasks.wait.enqueue("long")
    until(stage.seen)
    suspect = replace(stage.tasks.crash.prepare("suspect", 0).message, crashes=1)
    stage.app.broker.send([suspect])
    until(lambda: stage.app.job(suspect.id).status() == "running")
    later = stage.tasks.crash.enqueue("later", 0)
    enqueued = now_ms()
    until(lambda: stage.app.broker.ledger.workers()[0].at > enqueued)  # the worker has had a turn

    stage.tell("go")

    assert (long.result(TIMEOUT), later.result(TIMEOUT)) == (None, None)
    assert stage.seen() == ["long", "suspect", "later"]


@ON_SQLITE
def test_no_signal_adds_an_executor_beyond_the_bound(stage):
    worker = stage.start_worker(*ONE)

    worker.signal(signal.SIGTTIN)

    until(lambda: "--max-processes allows no further executor" in worker.log)
    assert len(worker.executors) == 1
