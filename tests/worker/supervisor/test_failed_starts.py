"""Executors that fail to start are no slots, and the worker's status says why."""

import signal

import pytest

from dibs.ledger.slots import per_executor
from dibs.tools.doctor.workers import _stopped_parts
from dibs.worker.frames import StartFailed

FAILED = """An on_start hook failed.
Traceback (most recent call last):
  File "shop.py", line 7, in connect
OSError: no postgresql://shop:secret@db/shop
"""


@pytest.fixture
def slot_count():
    return 4


def status(worker):
    worker.supervisor._snapshots.hurry()
    worker.turn()
    (found,) = worker.broker.ledger.workers()
    return found


def fail_second_executor(worker, *frames):
    signal.raise_signal(signal.SIGTTIN)
    worker.turn()
    assert (status(worker).slots, status(worker).errors) == (8, {})
    worker.executor = worker.supervisor._slots.executors[-1].process
    worker.report(*frames)
    worker.crash_executor()
    worker.turn(after=60)


@pytest.mark.parametrize(
    ("frames", "cause"), [([StartFailed(FAILED)], "OSError: no postgresql://shop:***@db/shop"), ([], "SIGKILL")]
)
def test_the_doctor_names_an_executor_that_has_failed_to_start(worker, frames, cause):
    fail_second_executor(worker, *frames)

    shown = status(worker)

    assert (shown.slots, per_executor(shown)) == (4, 4)
    (finding,) = _stopped_parts([shown])
    assert ("executors" in finding.what, cause in finding.why) == (True, True)


def test_the_slots_count_again_once_it_has_started_and_during_a_later_replacement(worker):
    fail_second_executor(worker, StartFailed(FAILED))

    worker.start_executor()
    assert (status(worker).slots, status(worker).errors) == (8, {})

    worker.crash_executor()
    assert (status(worker).slots, status(worker).errors) == (8, {})
