"""The stored state of an executor's jobs after it crashes or is killed."""

import signal

import pytest

from dibs.model.start_marks import has_start_mark
from dibs.outcome import Dead, Done, RetryIn
from dibs.worker.frames import Finished, Lingering, Overdue, OverMemory, Starting, StartRequest, TimerStarted
from dibs.worker.supervisor.crashes import CRASH_LIMIT
from tests.support.waiting import receive
from tests.worker.supervisor.stepping import SteppedWorker, returned

HOUR = 3600.0
at_each_end = pytest.mark.parametrize("end", [SteppedWorker.crash_executor, SteppedWorker.exit])
with_two_slots = pytest.mark.parametrize("slot_count", [2])


@at_each_end
def test_jobs_that_ended_before_their_executor_keep_their_unsent_outcomes(worker, end):
    worker.assign(started=4)
    worker.executor.send(returned(1))
    worker.executor.mirror.add(returned(2))
    worker.executor.mirror.add(Finished(3, Dead("failed", "boom")))

    end(worker)

    assert worker.stored() == ["done", "done", "dead", "ready"]
    assert worker.stored("result")[:2] == [b"1", b"2"]


def test_a_report_counts_once_if_it_comes_through_both_the_mirror_and_the_socket(worker):
    worker.assign(started=3)
    worker.executor.mirror.add(returned(1))
    worker.turn(after=1)
    assert worker.stored() == ["done", "running", "running"]

    worker.executor.mirror.add(returned(2))
    worker.executor.send(worker.executor.mirror.to_frame())
    worker.crash_executor()

    assert worker.stored() == ["done", "done", "ready"]


@pytest.mark.parametrize(("end", "crashes"), [(SteppedWorker.crash_executor, 1), (SteppedWorker.exit, 0)])
def test_prefetched_jobs_are_requeued_without_a_trace(worker, end, crashes):
    worker.assign(started=1, prefetched=2)

    end(worker)

    assert worker.stored() == ["ready"] * 3
    assert worker.stored("attempt") == [1, 1, 1]
    assert worker.stored("crashes") == [crashes, 0, 0]
    assert [len(runs) for runs in worker.stored("runs")] == [1, 0, 0]


@pytest.mark.parametrize(
    "cause",
    [
        lambda worker: worker.executor.send(TimerStarted(1, HOUR, None, "failed"), Overdue(1)),
        lambda worker: worker.executor.send(OverMemory(10**9)),
        lambda worker: worker.clock.sleep(1),
        lambda _: signal.raise_signal(signal.SIGTERM),
    ],
    ids=["time limit", "memory", "long job", "stop"],
)
def test_prefetched_jobs_do_not_wait_for_an_executor_that_cannot_start_them(worker, cause):
    worker.assign(started=1, prefetched=2)

    cause(worker)
    worker.turn()

    assert worker.stored() == ["running", "ready", "ready"]


def test_a_job_that_kills_every_executor_is_buried(worker):
    worker.assign(started=1)

    for _ in range(CRASH_LIMIT - 1):
        worker.crash_executor()
        worker.start_executor()
        worker.executor.start_jobs(1)
    worker.crash_executor()

    assert [letter.reason for letter in worker.broker.dead("a", limit=2)] == ["crashed"]


@with_two_slots
def test_a_stopping_worker_requeues_the_jobs_of_a_crashed_executor(worker):
    worker.assign(started=2)
    signal.raise_signal(signal.SIGTERM)
    worker.turn()

    worker.crash_executor()

    assert worker.stored() == ["ready", "ready"]
    assert [len(runs) for runs in worker.stored("runs")] == [1, 1]
    assert worker.stored("crashes") == [0, 0]


def kill_at_time_limit(worker):
    worker.turn()
    worker.turn(after=2 * HOUR)
    assert worker.executor.is_dead
    worker.turn()


@pytest.mark.parametrize("end", [SteppedWorker.crash_executor, SteppedWorker.exit, kill_at_time_limit])
@pytest.mark.parametrize(("outcome", "status"), [(Done(b"7"), "done"), (Dead("failed", "boom"), "dead")])
def test_a_job_that_left_a_thread_running_keeps_its_own_outcome(worker, end, outcome, status):
    worker.assign(started=1)
    worker.executor.send(TimerStarted(1, HOUR, HOUR, "failed"), Lingering(1, outcome))
    worker.turn()
    assert worker.stored() == ["running"]

    end(worker)

    assert worker.stored() == [status]


@with_two_slots
@pytest.mark.parametrize(("delay", "status", "attempt"), [(HOUR, "delayed", 2), (0.0, "ready", 2), (None, "dead", 1)])
def test_a_kill_at_a_time_limit_is_a_failed_attempt_of_that_job_alone(worker, delay, status, attempt):
    worker.assign(started=2)
    worker.executor.send(TimerStarted(1, HOUR, delay, "failed"))

    kill_at_time_limit(worker)

    assert worker.stored() == [status, "ready"]
    assert worker.stored("attempt") == [attempt, 1]
    assert worker.stored("crashes") == [0, 0]
    assert "time limit of 3600 s" in worker.info(1).error


@with_two_slots
def test_an_executor_with_an_overdue_job_is_killed_when_its_other_job_has_ended(worker):
    worker.assign(started=2)
    worker.executor.send(TimerStarted(1, 1.0, None, "failed"), Overdue(1))
    worker.turn()
    worker.turn(after=HOUR)
    assert not worker.executor.is_dead
    worker.enqueue()

    worker.executor.send(returned(2))
    worker.turn()
    worker.turn()

    assert worker.stored() == ["dead", "done", "ready"]


@with_two_slots
def test_only_the_time_limit_of_a_running_job_kills_an_executor(worker):
    worker.assign(started=2)
    worker.executor.send(TimerStarted(1, 1.0, None, "failed"), TimerStarted(2, HOUR, None, "failed"))
    worker.turn()

    worker.executor.send(Finished(1, RetryIn(HOUR, worker.handle.running[1].message)))
    worker.turn(after=HOUR)

    assert not worker.executor.is_dead


@at_each_end
@with_two_slots
def test_a_job_that_must_not_repeat_is_buried_only_if_it_has_started(worker, end):
    worker.assign(started=2)
    worker.executor.send(StartRequest(1), StartRequest(2))
    worker.turn()
    worker.executor.send(Starting(1))

    end(worker)

    assert worker.stored() == ["dead", "ready"]
    (again,) = receive(worker.broker.consume(["a"], limit=1), 1)
    assert not has_start_mark(again.message)


@with_two_slots
@pytest.mark.parametrize("end", [SteppedWorker.crash_executor, kill_at_time_limit])
def test_a_job_that_must_not_repeat_is_buried_although_another_may_have_ended_its_executor(worker, end):
    worker.assign(started=2)
    worker.report(StartRequest(1), TimerStarted(2, HOUR, HOUR, "failed"))
    worker.executor.send(Starting(1))

    end(worker)

    assert [letter.message.id for letter in worker.broker.dead("a", limit=2)] == ["job-1"]
