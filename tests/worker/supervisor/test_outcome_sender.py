"""Which executor gets a record of `dibs.outcomes`, and how often."""

from types import SimpleNamespace

import pytest

from dibs import Dead, Message
from dibs.worker.supervisor.executors.deadlines import TimeLimits
from dibs.worker.supervisor.executors.lifecycle import Lifecycle
from dibs.worker.supervisor.monitoring import outcome_sender
from dibs.worker.supervisor.monitoring.outcome_sender import OutcomeSender


class Executor:
    def __init__(self, *, busy_since=None):
        self.running = self.since = {} if busy_since is None else {1: busy_since}
        self.frames = []
        self.link = SimpleNamespace(post=self.frames.append)
        self.time_limits = TimeLimits()
        self.lifecycle = Lifecycle(1)
        self.lifecycle.mark_ready()


@pytest.fixture
def clock(monkeypatch):
    made = SimpleNamespace(ms=60_000)
    monkeypatch.setattr(outcome_sender, "now_ms", lambda: made.ms)
    monkeypatch.setattr(outcome_sender, "time", SimpleNamespace(monotonic=lambda: made.ms / 1000))
    return made


@pytest.fixture
def sender(clock):
    made = OutcomeSender()
    made.is_wanted = True
    add(made)
    return made


def add(sender):
    sender.add(Message(id="1", queue="q", body=b""), Dead("expired", "late"))


def test_a_record_waits_for_a_free_executor_and_is_sent_once(sender):
    busy, free, later = Executor(busy_since=0), Executor(), Executor()

    for executors in ([busy], [busy, free], [busy, free]):
        sender.send(executors, 1)
    sender.confirm(free, 0)
    sender.send([later], 1)

    assert [len(each.frames) for each in (busy, free, later)] == [0, 1, 0]
    assert not sender.is_busy([later])


def test_the_record_of_a_crash_waits_for_the_replacement_and_not_behind_a_new_job(sender, clock):
    busy, replacement = Executor(busy_since=clock.ms), Executor()

    sender.send([busy], 1)
    clock.ms = busy.since[1] = clock.ms + 5000
    replacement.lifecycle.is_ready = False
    sender.send([busy, replacement], 1)
    replacement.lifecycle.is_ready = True
    sender.send([busy, replacement], 1)

    assert (len(busy.frames), len(replacement.frames)) == (0, 1)


def test_an_executor_that_short_jobs_keep_full_gets_the_record(sender, clock):
    clock.ms += 1000
    long, short = Executor(busy_since=0), Executor(busy_since=clock.ms)

    sender.send([long, short], 1)

    assert (len(long.frames), len(short.frames)) == (0, 1)


def test_jobs_that_crash_one_executor_after_another_drop_no_record(sender, clock):
    clock.ms += 1000

    for _ in range(4):
        sender.send([Executor(busy_since=clock.ms)], 1)
    sender.send([free := Executor()], 1)

    assert len(free.frames) == 1


def test_a_stopping_worker_asks_for_an_executor_until_it_has_one_or_gives_up(sender, clock):
    answers = [sender.asks_for_executor(executors) for executors in ([], [], [Executor()])]
    clock.ms += 10_000

    assert answers == [True, True, False]
    assert (sender.asks_for_executor([]), sender.is_busy([])) == (False, False)


def test_an_unconfirmed_record_outlives_two_executors(sender, caplog):
    executors = [Executor() for _ in range(4)]

    for executor in executors:
        sender.send([executor], 1)

    assert [len(each.frames) for each in executors] == [1, 1, 1, 0]
    assert caplog.text.count("were dropped") == 1


def test_the_backlog_is_bounded_and_says_so_once(sender, caplog, monkeypatch):
    monkeypatch.setattr(outcome_sender, "_MOST", 2)

    for _ in range(4):
        add(sender)
    sender.send([executor := Executor()], 1)

    assert (len(executor.frames), caplog.text.count("were dropped")) == (2, 1)
