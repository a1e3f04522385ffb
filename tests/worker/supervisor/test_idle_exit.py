"""`--max-idle`: which time counts, and what keeps a worker although its time is up."""

from unittest.mock import PropertyMock, patch

import pytest
from msgspec.structs import replace

from dibs.brokers.contract import UnattendedJob
from dibs.errors import BrokerUnavailable
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, RetryIn
from dibs.worker.frames import Finished
from tests.worker.supervisor.stepping import returned

MAX_IDLE = 100


@pytest.fixture
def options():
    return {"max_idle": MAX_IDLE}


def stays_for_the_whole_time(worker):
    worker.turn(after=MAX_IDLE - 1)
    if worker.must_exit:
        return False
    worker.turn(after=2)
    return worker.must_exit


def test_a_worker_that_never_gets_a_job_exits_without_a_restart(worker, caplog):
    caplog.set_level("INFO")

    assert stays_for_the_whole_time(worker)

    assert not worker.supervisor.is_to_restart
    assert "stopping; no job for 100 s" in caplog.messages


def test_the_time_counts_from_the_end_of_the_last_job(worker):
    worker.turn(after=MAX_IDLE - 1)
    worker.assign(started=1)
    worker.turn(after=3 * MAX_IDLE)
    assert worker.supervisor._shutdown_timeout(worker.clock.monotonic()) > 0
    worker.clock.sleep(MAX_IDLE / 2)

    worker.report(returned(1))

    assert stays_for_the_whole_time(worker)


def test_a_job_that_ends_in_the_turn_of_its_delivery_restarts_the_time(worker):
    worker.enqueue()
    with patch.object(worker.supervisor._slots, "assign", lambda jobs: [(job, Cancelled()) for job in jobs]):
        worker.turn(after=MAX_IDLE - 1)

    assert stays_for_the_whole_time(worker)


def test_a_job_whose_task_the_worker_lacks_does_not_restart_the_time(worker):
    worker.turn(after=MAX_IDLE - 1)
    worker.assign(started=1, task="other")
    message = replace(worker.handle.running[1].message, unknown_since=now_ms())
    worker.report(Finished(1, RetryIn(4000, message)))
    assert not worker.must_exit

    worker.turn(after=2)

    assert worker.must_exit
    assert worker.stored() == ["delayed"]


@pytest.mark.parametrize("outage", ["refusing", "disconnected"])
def test_the_time_starts_again_after_an_outage(worker, outage):
    disconnected = patch.object(type(worker.consumer), "is_connected", PropertyMock(return_value=False))
    with worker.failing("receive") if outage == "refusing" else disconnected:
        for _ in range(4):
            worker.turn(after=MAX_IDLE / 2)
    assert not worker.must_exit

    worker.turn(after=MAX_IDLE)

    assert stays_for_the_whole_time(worker)


def test_an_outage_that_only_the_last_question_finds_restarts_the_time(worker):
    with patch.object(worker.supervisor._client._broker, "queues", side_effect=BrokerUnavailable("on purpose")):
        worker.turn(after=MAX_IDLE + 1)

    worker.turn(after=MAX_IDLE)

    assert stays_for_the_whole_time(worker)


def test_a_ready_job_that_has_not_arrived_keeps_the_worker(worker):
    worker.enqueue()
    with patch.object(worker.consumer, "receive", return_value=[]):
        worker.turn(after=MAX_IDLE + 1)

    worker.turn()

    assert worker.stored() == ["running"]
    assert not worker.must_exit


def test_a_job_that_arrives_during_the_exit_stays_ready_with_all_attempts(worker):
    worker.turn(after=MAX_IDLE + 1)
    worker.enqueue()

    worker.turn()
    worker.exit()

    assert worker.stored() == ["ready"]
    assert worker.stored("attempt") == [1]


def test_a_worker_wakes_to_watch_its_connection_and_does_not_spin_while_it_stops(worker):
    assert worker.supervisor._shutdown_timeout(worker.clock.monotonic()) == 1
    worker.stop()

    assert worker.supervisor._shutdown_timeout(worker.clock.monotonic() + 2 * MAX_IDLE) > 1


def test_a_worker_says_how_many_jobs_it_leaves(worker, caplog):
    caplog.set_level("INFO")
    worker.enqueue(due=now_ms() + 3_600_000)

    assert stays_for_the_whole_time(worker)

    assert caplog.messages[-1].endswith("wait for the next worker jobs=1")


def test_a_silent_workers_job_keeps_the_worker_for_a_minute_at_most(worker):
    held = [UnattendedJob("1", "a", "host:7")]
    with patch.object(worker.supervisor._client._broker, "unattended_jobs", return_value=held):
        worker.turn(after=MAX_IDLE + 1)
        worker.turn(after=59)
        assert not worker.must_exit

        worker.turn(after=2)

    assert worker.must_exit
