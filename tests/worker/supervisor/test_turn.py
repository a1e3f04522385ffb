"""The work of one turn of a supervisor, whose executor never answers."""

import itertools
import time

import pytest

from dibs.model.message import Delivery, Message
from dibs.worker.frames import Setup, TimerStarted
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.supervisor import Supervisor
from tests.support.tracing import tracing

APP = "tests.crash.tasks:app"


@pytest.fixture
def executor():
    made = ExecutorHandle(Setup(APP, "memory://", 1))
    made.process.kill()
    made.lifecycle.mark_ready()
    yield made
    made.process.reap(is_waiting=True)
    made.close()


@pytest.fixture
def supervisor(executor, monkeypatch):
    made = Supervisor(WorkerOptions(app=APP, processes=1))
    made._slots.executors.append(executor)
    monkeypatch.setattr(made._client, "timeout", lambda: 0.0)
    with made._signals, made._selector:
        yield made


def assign(executor, count):
    message = Message(body=b"", queue="q", id="a", task="t")
    executor.start(itertools.count(), [Delivery(message=message, receipt=number) for number in range(count)])


def steps_of_a_turn(supervisor):
    """Count the calls and the lines of Python."""
    steps = itertools.count()

    def trace(*_):
        next(steps)
        return trace

    supervisor._turn()
    with tracing(trace):
        supervisor._turn()
    return next(steps)


def test_a_slow_broker_does_not_make_prefetched_jobs_stale(supervisor, executor, monkeypatch):
    now = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    monkeypatch.setattr(supervisor._client, "record", lambda: now.insert(0, now[0] + 1))
    assign(executor, 3)

    supervisor._turn()
    after_the_slow_turn = len(executor.running)
    supervisor._turn()

    assert after_the_slow_turn == 3
    assert not executor.running  # the next turn has read the socket, and no job has ended


def test_a_turn_does_not_search_the_time_limits_of_running_jobs(supervisor, executor, monkeypatch):
    monkeypatch.setattr(executor, "slots", 1000)
    assign(executor, 1000)
    supervisor._on_batch(executor, [], [TimerStarted(number, 3600.0, None, "failed") for number in executor.running])

    assert steps_of_a_turn(supervisor) < 1000


def test_a_turn_looks_for_no_replacement_while_all_executors_work(supervisor, monkeypatch):
    searches = []
    monkeypatch.setattr(supervisor._slots, "retire", lambda: searches.append("retire") or [])
    monkeypatch.setattr(supervisor._slots, "start_suspects", lambda: searches.append("suspects"))

    supervisor._turn()

    assert searches == []


@pytest.mark.parametrize(("held", "expected"), [(0, []), (1, []), (4, []), (5, [0.002]), (200, [0.002])])
def test_outcomes_accumulate_only_while_several_jobs_are_prefetched(
    supervisor, executor, monkeypatch, held, expected
):
    waits = []
    monkeypatch.setattr(time, "monotonic", lambda: 1000.0)
    monkeypatch.setattr(time, "sleep", waits.append)
    assign(executor, held)
    executor.link.flush()

    supervisor._turn()

    assert waits == pytest.approx(expected)
