"""A lost run with `on_lost="stop"` ends like a cancelled one, and its job runs again."""

from concurrent.futures import Future
from unittest.mock import patch

import pytest

from dibs.model.headers import ON_LOST
from dibs.model.lost_runs import STOP_TIME
from dibs.model.start_marks import has_start_mark
from dibs.outcome import Cancelled, Dead, Done
from dibs.worker.frames import CancelRuns, Finished, Starting, StartRequest
from dibs.worker.options import INTERRUPT_TIMEOUT
from tests.worker.supervisor.stepping import SteppedWorker, returned

STOP = {ON_LOST: "stop"}


def lose(worker, *numbers):
    """Let these jobs be lost for one turn. The worker then takes no more jobs, so that their states can be read."""
    with patch.object(worker.consumer, "lost", return_value=[worker.handle.running[each] for each in numbers]):
        worker.broker.pause("a")
        worker.turn()


def obey(worker):
    worker.report(Finished(1, Cancelled()))


def give_up(worker):
    worker.report(Finished(1, Done()))


def give_up_in_a_backlog(worker):
    worker.report(returned(1))


def fail(worker):
    worker.report(Finished(1, Dead("failed", "the network is down")))


def ignore(worker):
    worker.turn(after=INTERRUPT_TIMEOUT + 1)
    worker.turn()


ENDS = [obey, give_up, give_up_in_a_backlog, fail, ignore, SteppedWorker.crash_executor, SteppedWorker.exit]


@pytest.mark.parametrize("end", ENDS)
def test_a_stopped_job_waits_again_at_no_cost_however_its_run_ends(worker, end):
    worker.assign(started=1, headers=STOP)
    lose(worker, 1)
    assert worker.executor.received(CancelRuns) == [CancelRuns([1], stopped=[1])]

    end(worker)

    job = worker.info(1)
    assert (job.status, job.attempt, job.crashes) == ("ready", 1, 0)
    assert [run.outcome for run in job.runs] == ["interrupted"]


@pytest.mark.parametrize("end", ENDS)
def test_a_stopped_job_that_must_not_repeat_is_buried(worker, end):
    worker.assign(started=1, headers=STOP)
    worker.report(StartRequest(1))
    worker.report(Starting(1))
    lose(worker, 1)

    end(worker)

    assert (worker.stored(), worker.stored("reason")) == (["dead"], ["crashed"])


def test_a_job_that_is_stopped_while_it_waits_for_its_start_mark_runs_later(worker):
    worker.assign(started=1, headers=STOP)
    delivery, answer = worker.handle.running[1], Future()
    with patch.object(worker.consumer, "mark_start", return_value=answer):
        worker.report(StartRequest(1))
    stored = worker.consumer.mark_start(delivery).result()
    lose(worker, 1)
    obey(worker)

    answer.set_result(stored)
    worker.turn()

    worker.broker.resume("a")
    worker.turn()
    assert [has_start_mark(each.message) for each in worker.handle.running.values()] == [False]


@pytest.mark.parametrize("slot_count", [3])
def test_only_the_lost_runs_with_the_option_are_stopped(worker):
    for headers in ({}, STOP, STOP):
        worker.enqueue(headers=headers)
    worker.turn()
    worker.executor.start_jobs(3)

    lose(worker, 1, 2)

    assert worker.executor.received(CancelRuns) == [CancelRuns([2], stopped=[2])]


@pytest.mark.parametrize("slot_count", [1])
def test_a_prefetched_job_that_is_lost_never_starts(worker):
    worker.assign(started=1, prefetched=1, headers=STOP)

    lose(worker, 1, 2)

    assert (list(worker.handle.running), worker.stored()) == ([1], ["running", "ready"])


def test_a_cancel_during_the_stop_cancels_the_job(worker):
    worker.assign(started=1, headers=STOP)
    lose(worker, 1)
    worker.broker.cancel(["job-1"])
    worker.turn()

    obey(worker)

    assert worker.stored() == ["cancelled"]


def test_a_worker_that_backs_off_from_its_broker_still_looks_for_lost_jobs(worker):
    for _ in range(6):
        with worker.failing("receive"):
            worker.turn(after=11)

    assert worker.supervisor._client.timeout() < STOP_TIME - INTERRUPT_TIMEOUT - 1
