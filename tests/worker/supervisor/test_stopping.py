"""When a supervisor may exit or replace an executor, and what then happens to the jobs."""

from concurrent.futures import Future
from unittest.mock import patch

import pytest

from dibs.errors import StoreGone
from dibs.model.start_marks import has_start_mark
from dibs.worker.frames import OverMemory, RecycleRequest, StartRequest, Stop
from dibs.worker.options import GRACE
from dibs.worker.supervisor.shutdown import STOP_TIMEOUT
from tests.support.waiting import receive, until
from tests.worker.supervisor.stepping import returned

HOUR = 3600.0


def test_a_running_job_has_the_whole_grace_period(worker):
    worker.assign(started=1)
    worker.stop()

    worker.turn(after=GRACE - 1)
    assert not worker.must_exit
    worker.turn(after=2)
    assert worker.must_exit


def test_a_stopping_worker_waits_to_remove_the_start_mark_of_a_job_that_never_started(worker):
    worker.assign(started=1)
    stored, answer = worker.consumer.mark_start(worker.handle.running[1]), Future()
    with patch.object(worker.consumer, "mark_start", return_value=answer):
        worker.report(StartRequest(1))
    worker.stop()
    worker.crash_executor()
    assert not worker.must_exit

    answer.set_result(stored.result())
    worker.turn()

    assert worker.must_exit
    (again,) = receive(worker.broker.consume(["a"], limit=1), 1)
    assert not has_start_mark(again.message)


def test_a_reload_requeues_prefetched_jobs_and_waits_for_a_running_job_without_a_limit(worker):
    worker.assign(started=1, prefetched=1)

    worker.supervisor._has_changed = lambda: True
    worker.turn()

    assert worker.stored() == ["running", "ready"]
    worker.turn(after=HOUR)
    assert not worker.must_exit
    worker.report(returned(1))
    assert worker.must_exit
    assert worker.supervisor.is_to_restart


@pytest.mark.parametrize("options", [{"is_burst": True}])
def test_a_burst_worker_stays_for_a_ready_job_and_for_the_job_that_it_enqueues(worker):
    def wait():
        for _ in range(5):
            worker.turn(after=1)
        return worker.must_exit

    worker.enqueue()
    with patch.object(worker.consumer, "receive", return_value=[]):
        assert not wait()
    assert not wait()
    worker.enqueue()
    worker.report(returned(1))
    assert worker.stored() == ["done", "running"]

    worker.report(returned(2))

    until(wait)


def test_a_worker_whose_database_is_gone_does_not_wait_for_its_jobs(worker):
    worker.assign(started=1)

    with patch.object(worker.consumer, "receive", side_effect=StoreGone("on purpose")):
        worker.turn()

    assert worker.must_exit


@pytest.mark.parametrize(
    ("options", "frames"), [({"max_jobs": 1}, []), ({}, [OverMemory(10**9)])], ids=["jobs", "memory"]
)
def test_an_executor_at_its_limit_leaves_the_next_job_to_its_successor(worker, frames):
    worker.assign(started=1)
    worker.enqueue()

    worker.report(*frames, returned(1))

    assert worker.stored() == ["done", "ready"]
    assert worker.executor.received(Stop)
    worker.start_executor()
    assert worker.stored() == ["done", "running"]


@pytest.mark.parametrize(("slot_count", "options"), [(4, {"max_jobs": 2})])
def test_free_slots_do_not_take_an_executor_beyond_max_jobs(worker):
    worker.enqueue()
    worker.turn()
    worker.executor.start_jobs(1)
    worker.report(returned(1))
    worker.enqueue()
    worker.enqueue()

    worker.turn()

    assert worker.stored() == ["done", "running", "ready"]


def test_a_replaced_executor_finishes_its_job_and_is_killed_only_if_it_then_stays(worker):
    worker.assign(started=1, prefetched=1)
    old = worker.executor
    worker.report(RecycleRequest())
    worker.start_executor()
    assert [each.message.id for each in worker.handle.running.values()] == ["job-2"]
    worker.turn(after=HOUR)

    old.send(returned(1))
    worker.turn()

    assert worker.stored() == ["done", "running"]
    assert not old.is_dead
    worker.turn(after=STOP_TIMEOUT + 1)
    assert old.is_dead
