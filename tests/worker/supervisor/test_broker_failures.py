"""A supervisor loses no outcome while its broker fails, and tells its executors about the jobs that it has lost."""

import signal
from unittest.mock import DEFAULT, patch

import pytest

from dibs.errors import BrokerBusy, StoreGone
from dibs.outcome import Cancelled, Dead, Done, Released, RetryIn
from dibs.worker.frames import Finished, Lost, StartAnswer, StartRequest
from dibs.worker.options import GRACE
from tests.worker.supervisor.stepping import returned

#: In seconds. No backoff is longer.
PAUSE = 11


@pytest.fixture
def slot_count():
    return 4


@pytest.mark.parametrize("calls", [["settle"], ["settle", "exchange"]], ids="+".join)
def test_all_outcomes_of_an_outage_are_stored_after_it(worker, calls):
    worker.assign(started=4)
    outcomes = Dead("failed", "boom"), Done(), Cancelled(), RetryIn(3600, worker.handle.running[4].message)
    with worker.failing(*calls):
        for number, outcome in enumerate(outcomes, 1):
            worker.executor.send(Finished(number, outcome))
            worker.turn(after=PAUSE)
    assert worker.stored() == ["running"] * 4

    worker.turn(after=PAUSE)

    assert worker.stored() == ["dead", "done", "cancelled", "delayed"]


def test_a_worker_pauses_after_an_error_and_then_listens_for_jobs_again(worker):
    worker.enqueue()
    with worker.failing("receive"):
        worker.turn()
    worker.turn()
    assert worker.stored() == ["ready"]
    assert 0 < worker.supervisor._client.timeout() < PAUSE

    worker.turn(after=PAUSE)

    assert worker.stored() == ["running"]
    assert worker.consumer in worker.supervisor._selector.get_map()


def test_a_stopping_worker_is_busy_until_its_outcomes_are_stored_and_takes_no_job(worker):
    worker.assign(started=1)
    signal.raise_signal(signal.SIGTERM)
    worker.executor.send(returned(1))
    with worker.failing("settle", "exchange"):
        worker.turn()
    assert not worker.supervisor._is_idle
    worker.enqueue()

    worker.turn(after=PAUSE)

    assert worker.supervisor._is_idle
    assert worker.stored() == ["done", "ready"]


def test_an_exiting_worker_retries_its_last_outcomes(worker):
    worker.assign(started=2)
    worker.executor.send(returned(1))
    answers = [BrokerBusy("on purpose")] * 3 + [DEFAULT]

    with patch.object(worker.consumer, "settle", wraps=worker.consumer.settle, side_effect=answers):
        worker.exit()

    assert worker.stored() == ["done", "ready"]


@pytest.mark.parametrize(("error", "seconds"), [(BrokerBusy, GRACE), (StoreGone, 0)])
def test_an_exiting_worker_retries_for_the_grace_period_unless_its_database_is_gone(worker, error, seconds):
    worker.assign(started=1)
    before = worker.clock.monotonic()

    with patch.object(worker.consumer, "settle", side_effect=[error("on purpose")] * 20):
        worker.exit()

    assert worker.clock.monotonic() - before == pytest.approx(seconds)


def test_the_outcome_of_a_lost_job_is_dropped_and_delays_no_other_job(worker):
    worker.assign(started=2)
    worker.consumer.settle([(worker.handle.running[1], Released())])

    worker.executor.send(returned(1), returned(2))
    worker.turn()

    assert worker.stored() == ["running", "done"]
    assert not worker.supervisor._client.has_outcomes


def test_an_executor_is_told_of_each_change_of_its_lost_jobs_once(worker):
    worker.assign(started=3)

    for numbers in ([1], [1, 3], [2, 3], [2], []):
        with patch.object(worker.consumer, "lost", return_value=[worker.handle.running[each] for each in numbers]):
            worker.turn()
            worker.turn()

        assert worker.executor.received(Lost) == [Lost(numbers)]


def test_a_job_that_must_not_repeat_does_not_start_without_its_mark(worker):
    worker.assign(started=1)
    worker.executor.send(StartRequest(1))

    with worker.failing("mark_start"):
        worker.turn()

    (answer,) = worker.executor.received(StartAnswer)
    assert isinstance(answer.instead, RetryIn)
    assert answer.instead.message.attempt == 1


def test_a_job_that_must_not_repeat_does_not_start_if_it_is_lost(worker):
    worker.assign(started=1)
    worker.consumer.settle([(worker.handle.running[1], Released())])

    worker.executor.send(StartRequest(1))
    worker.turn()

    assert worker.executor.received(StartAnswer) == [StartAnswer(1, Released())]
