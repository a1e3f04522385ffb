"""The way of a checkpoint from a run to the broker, and how it counts after a crash or a cancel."""

import logging
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from dibs import Cancelled, Dead, Message, Released, RetryIn
from dibs.ledger.job_info import Note, Progress
from dibs.model.checkpoints import UNSAVED, Saved, read_saved, with_checkpoint
from dibs.model.message import Delivery
from dibs.worker.executor import saves
from dibs.worker.executor.notes import ProgressSender
from dibs.worker.executor.watch import ExecutorWatch
from dibs.worker.supervisor import note_collector
from dibs.worker.supervisor.cancelling import final
from dibs.worker.supervisor.child import Child
from dibs.worker.supervisor.crashes import OF_DEATHS, judge_return
from dibs.worker.supervisor.report import report

pytestmark = pytest.mark.core

JOB = with_checkpoint(Message(body=b"", queue="q", id="1", task="walk"), UNSAVED)


@pytest.fixture
def clock(monkeypatch):
    made = SimpleNamespace(now=1000.0)
    for module in (saves, note_collector):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


class Executor:
    """Stands in for the line and the alarms of a watch."""

    must_hand_over = False
    lost = frozenset()

    def __init__(self):
        self.sent, self.alarms, self.looks = [], [], 0
        self.watch = ExecutorWatch(self, ProgressSender(self, self), 1, JOB)

    def send(self, frame):
        self.sent.append(frame.note.checkpoint)

    def set(self, _delay, ring):
        self.alarms.append(ring)

    def look(self):
        self.looks += 1

    def save(self, *headers):
        return [self.watch.save(header.__str__) for header in headers]


@pytest.mark.usefixtures("clock")
def test_the_first_save_is_sent_at_once_and_only_the_newest_of_the_rest():
    executor = Executor()

    executor.save(*range(1000))
    (ring,) = executor.alarms
    ring()

    assert (executor.sent, executor.looks) == (["0", "999"], 1)


@pytest.mark.usefixtures("clock")
def test_the_end_of_a_run_sends_a_throttled_save_and_the_alarm_does_not_repeat_it():
    executor = Executor()
    executor.save(1, 2)

    executor.watch.lines()
    assert executor.sent == ["1", "2"]

    executor.alarms[0]()
    assert executor.sent == ["1", "2"]


def test_a_run_that_has_lost_its_job_is_told_to_end():
    executor = Executor()
    assert executor.save(1) == [False]

    executor.lost = frozenset({1})

    assert executor.save(2) == [True]


class Supervisor:
    """Stands in for the executor and the broker of a collector."""

    keep_checkpoint = Child.keep_checkpoint
    is_down = False

    def __init__(self, clock):
        self.running, self.stored, self._clock = {1: Delivery(message=JOB, receipt=1)}, [], clock
        self.collector = note_collector.NoteCollector(self)

    def note(self, notes):
        self.stored += [] if self.is_down else notes
        return not self.is_down

    def hear(self, *notes):
        for note in notes:
            self.collector.hear(self, 1, note)
        self._clock.now += 1
        self.collector.tell()


def test_the_newest_checkpoint_is_stored_after_an_outage_without_another_save(clock):
    supervisor = Supervisor(clock)
    supervisor.is_down = True
    supervisor.hear(Note(checkpoint="a"), Note(checkpoint="b"), Note(Progress(1, 2)))
    supervisor.is_down = False

    supervisor.hear()
    supervisor.hear()

    ((delivery, note),) = supervisor.stored
    assert (delivery.message, note) == (with_checkpoint(JOB, "b"), Note(Progress(1, 2), checkpoint="b"))


def test_a_pending_checkpoint_is_dropped_when_its_run_ends(clock):
    supervisor = Supervisor(clock)
    supervisor.collector.hear(supervisor, 1, Note(checkpoint="a"))

    supervisor.collector.end(1)
    supervisor.hear()

    assert (supervisor.stored, supervisor.collector.saved) == ([], {})


def test_a_cancel_request_ends_a_job_that_was_handed_over():
    assert final(Released()) == Cancelled()


def moved(message, position):
    saved = replace(read_saved(message.headers), values=read_saved({"dibs-checkpoint": position}).values)
    return with_checkpoint(message, saved.encode())


def crash(message, position):
    suspect = replace(moved(message, position), is_suspect=True)
    return judge_return(Delivery(message=suspect, receipt=1, returns=1), OF_DEATHS)


def crashes_until_dead(message, position_at):
    while isinstance(outcome := crash(message, f'{{"values":{{"last":{position_at(message.crashes)}}}}}'), RetryIn):
        message = outcome.message
    assert isinstance(outcome, Dead)
    return outcome.crashes, message


@pytest.mark.parametrize(("position_at", "expected"), [(lambda _: 7, 3), (lambda n: min(n, 4), 7), (int, 100)])
def test_a_job_is_buried_after_three_crashes_at_one_position_or_a_hundred_in_all(position_at, expected):
    assert crashes_until_dead(JOB, position_at)[0] == expected


@pytest.mark.parametrize(
    ("position_at", "expected"), [(None, 1), (lambda _: 7, 2), (lambda n: min(n, 4), 6), (int, 51)]
)
def test_the_deaths_of_its_workers_make_a_job_a_suspect_only_without_progress_or_after_very_many(
    position_at, expected
):
    message, rounds = JOB, 0
    while not message.is_suspect:
        if position_at:
            message = moved(message, f'{{"values":{{"last":{position_at(rounds)}}}}}')
        message = judge_return(Delivery(message=replace(message, returns=2), receipt=1, returns=2), OF_DEATHS).message
        rounds += 1
        assert (message.attempt, message.crashes, message.returns) == (1, 0, 0)

    assert rounds == expected


def test_a_replayed_job_has_three_crashes_again():
    _, letter = crashes_until_dead(JOB, lambda _: 7)

    assert crashes_until_dead(replace(letter, crashes=0), lambda _: 7)[0] == 3


def test_a_crash_is_logged_although_it_changes_the_header_and_a_snooze_is_not(caplog):
    delivery = Delivery(message=replace(JOB, is_suspect=True), receipt=1)

    with caplog.at_level(logging.DEBUG, "dibs.worker"):
        report(delivery, crash(JOB, Saved().encode()))
        report(Delivery(message=JOB, receipt=1), RetryIn(5, JOB, is_snooze=True))

    assert ["Crash 1 of 3" in each for each in caplog.messages] == [True]
