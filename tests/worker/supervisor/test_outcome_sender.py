"""Which executor gets a record of `dibs.outcomes`, and how often."""

import pytest

from dibs import Dead, Message
from dibs.worker.supervisor import outcome_sender
from dibs.worker.supervisor.outcome_sender import OutcomeSender


class Executor:
    is_ready, is_stopped, is_refused, overdue = True, False, False, ()

    def __init__(self, *, has_long_job=False):
        self.running = self.since = {1: 0} if has_long_job else {}
        self.frames = []
        self.post = self.frames.append


@pytest.fixture
def sender():
    made = OutcomeSender()
    made.is_wanted = True
    add(made)
    return made


def add(sender):
    sender.add(Message(id="1", queue="q", body=b""), Dead("expired", "late"))


def test_a_record_waits_for_a_free_executor_and_is_sent_once(sender):
    busy, free, later = Executor(has_long_job=True), Executor(), Executor()

    for children in ([busy], [busy, free], [busy, free]):
        sender.send(children, 1)
    sender.confirm(free, 0)
    sender.send([later], 1)

    assert [len(each.frames) for each in (busy, free, later)] == [0, 1, 0]
    assert not sender.is_busy([later])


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
