"""A supervisor stores the right result, checkpoint or cancel for each running job."""

from concurrent.futures import Future
from unittest.mock import patch

import pytest

from dibs.ledger.job_info import Note
from dibs.model.checkpoints import UNSAVED
from dibs.model.headers import CHECKPOINT
from dibs.model.message import now_ms
from dibs.outcome import Released
from dibs.worker.frames import (
    CancelRuns,
    Finished,
    InterruptAtCheckpoint,
    ProgressFrame,
    SaveAnswer,
    SaveRequest,
    StartAnswer,
    Starting,
    StartRequest,
)
from dibs.worker.options import INTERRUPT_TIMEOUT
from tests.conformance.saving import saved, values
from tests.support.waiting import receive
from tests.worker.supervisor.stepping import SteppedWorker, returned


@pytest.mark.parametrize("slot_count", [40])
def test_jobs_of_a_group_that_end_in_any_order_get_their_own_results(worker):
    worker.assign(started=40, enqueued=now_ms())
    assert not worker.handle.running._ungrouped
    expected = [None] * 40

    for numbers in ([3, 2], [5, 7], [40, 1, 6], [4]):
        worker.report(*map(returned, numbers))

        for number in numbers:
            expected[number - 1] = b"%d" % number
        assert worker.stored("result") == expected


def header(worker, last):
    return saved(worker.handle.running[1], last=last).message.headers[CHECKPOINT]


def resumed_values(worker):
    (again,) = receive(worker.broker.consume(["a"], limit=1), 1)
    return values(again.message)


def hand_over(worker):
    worker.stop()
    assert worker.executor.received(InterruptAtCheckpoint)
    worker.report(Finished(1, Released()))


@pytest.mark.parametrize("end", [hand_over, SteppedWorker.crash_executor, SteppedWorker.exit])
def test_an_interrupted_job_continues_from_its_last_save(worker, end):
    worker.assign(started=1, headers={CHECKPOINT: UNSAVED})
    for last in (1, 2):
        worker.report(ProgressFrame(1, Note(checkpoint=header(worker, last))))

    end(worker)

    assert (worker.info(1).attempt, len(worker.info(1).runs)) == (1, 1)
    assert resumed_values(worker) == {"last": 2}


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_save_survives_a_worker_that_stores_no_outcome(worker, is_awaited):
    worker.assign(started=1, headers={CHECKPOINT: UNSAVED})
    worker.report(ProgressFrame(1, Note(checkpoint=header(worker, 1))))

    if is_awaited:
        worker.report(SaveRequest(1, 1, header(worker, 2)))
    with worker.failing("settle", "note"):
        worker.exit()

    assert resumed_values(worker) == {"last": 2 if is_awaited else 1}


def test_an_awaited_save_is_answered_when_it_is_stored_or_has_failed(worker):
    worker.assign(started=1, headers={CHECKPOINT: UNSAVED})
    storing = Future()
    with patch.object(worker.consumer, "save", return_value=storing):
        worker.report(SaveRequest(1, 7, header(worker, 1)))
    assert not worker.executor.received(SaveAnswer)

    storing.set_result(None)
    worker.turn()
    with worker.failing("save"):
        worker.report(SaveRequest(1, 8, header(worker, 2)))

    assert worker.executor.received(SaveAnswer) == [SaveAnswer(1, 7), SaveAnswer(1, None)]


def release(worker):
    worker.report(Finished(1, Released()))


def ignore(worker):
    worker.turn(after=INTERRUPT_TIMEOUT + 1)
    worker.turn()


@pytest.mark.parametrize("end", [release, ignore, SteppedWorker.crash_executor, SteppedWorker.exit])
def test_a_cancelled_job_is_neither_repeated_nor_buried(worker, end):
    worker.assign(started=1)
    worker.report(StartRequest(1))
    # With a stored request, SQLite would correct a wrong outcome by itself.
    with patch.object(worker.consumer, "cancelled", return_value=[worker.handle.running[1]]):
        worker.report(Starting(1))
    assert worker.executor.received(CancelRuns) == [CancelRuns([1])]

    end(worker)

    assert worker.stored() == ["cancelled"]


def test_a_job_whose_start_mark_the_broker_already_has_is_buried_even_if_its_executor_dies(worker):
    worker.assign(started=1)
    found = Future()
    found.set_result("found")

    with patch.object(worker.consumer, "mark_start", return_value=found):
        worker.report(StartRequest(1))

    assert [answer.instead.reason for answer in worker.executor.received(StartAnswer)] == ["crashed"]
    worker.crash_executor()
    assert worker.stored() == ["dead"]


def test_a_job_that_arrives_cancelled_makes_the_worker_ask_for_the_next_at_once(worker):
    """RabbitMQ delivers only after a `receive` that leaves room, and no event would follow."""
    worker.enqueue()
    (delivery,) = receive(worker.consumer, 1)
    client = worker.supervisor._client

    with patch.object(worker.consumer, "timeout", return_value=None):
        with patch.multiple(worker.consumer, receive=lambda _: [delivery], cancelled=lambda: [delivery]):
            worker.turn()
        timeout = client.timeout()
        worker.turn()

        assert (worker.stored(), timeout) == (["cancelled"], 0)
        assert client.timeout() > 0
