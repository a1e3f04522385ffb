"""The way of a checkpoint from a run to the broker, and how it counts after a crash or a cancel."""

import logging
import math
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from dibs import Cancelled, Checkpoint, Dead, Message, Released, RetryIn
from dibs.execution import checkpoints as saving
from dibs.execution.checkpoints import Saver
from dibs.functions.decorated import make_signature
from dibs.ledger.job_info import Note, Progress
from dibs.model.checkpoints import UNSAVED, Saved, follows_death, mark_resumed, read_saved, with_checkpoint
from dibs.model.message import Delivery
from dibs.worker.executor.runs import checkpoints as saves
from dibs.worker.executor.runs import run_wrapper as watch_module
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch
from dibs.worker.frames import SaveRequest
from dibs.worker.supervisor.cancelling import final
from dibs.worker.supervisor.crashes import OF_ANY_CAUSE, OF_DEATHS, judge_return, prepare_rerun
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.features import progress
from dibs.worker.supervisor.monitoring.worker_log import report

JOB = with_checkpoint(Message(body=b"", queue="q", id="1", task="walk"), UNSAVED)


@pytest.fixture
def clock(monkeypatch):
    made = SimpleNamespace(now=1000.0)
    for module in (saves, progress):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


class Executor:
    """Stands in for the line and the alarms of a watch."""

    must_interrupt = False
    lost = frozenset()

    def __init__(self):
        self.sent, self.alarms, self.polls = [], [], 0
        self.watch = ExecutorWatch(self, ProgressSender(self, self), 1, JOB)

    def send(self, frame):
        self.sent.append(frame.note.checkpoint)

    def set(self, _delay, ring):
        self.alarms.append(ring)

    def poll(self):
        self.polls += 1

    def save(self, *headers):
        return [self.watch.save(header.__str__) for header in headers]


@pytest.mark.usefixtures("clock")
def test_the_first_save_is_sent_at_once_and_only_the_newest_of_the_rest():
    executor = Executor()

    executor.save(*range(1000))
    (ring,) = executor.alarms
    ring()

    assert (executor.sent, executor.polls) == (["0", "999"], 1)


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


class Rerun:
    """Stands in for the line of a run that follows a death. Its broker takes `latency` seconds for each save."""

    must_interrupt = False
    lost = frozenset()

    def __init__(self, clock, monkeypatch, latency, time_limit=None, crashes=1):
        self.save_answers, self.asked, self.slept, self.latency, self._clock = {}, [], 0.0, latency, clock
        monkeypatch.setattr(watch_module, "time", self)
        job = mark_resumed(replace(JOB, is_suspect=True, crashes=crashes))
        self.watch = ExecutorWatch(self, ProgressSender(self, self), 1, job)
        self.watch._timeout = time_limit

    def send(self, frame):
        if isinstance(frame, SaveRequest):
            self.asked.append(frame.serial)
            self._asked_at = self._clock.now

    def sleep(self, seconds):
        self._clock.now += seconds
        self.slept += seconds

    def poll(self):
        if self._clock.now >= self._asked_at + self.latency:
            self.save_answers[1] = self.asked[-1]

    poll_while_waiting = poll

    def set(self, _delay, _ring):
        pass

    def save(self, count, pace):
        for _ in range(count):
            self.watch.save(str)
            self._clock.now += pace


def test_after_a_death_each_save_of_the_first_seconds_waits_and_no_later_one(clock, monkeypatch):
    run = Rerun(clock, monkeypatch, latency=0.002)

    run.save(1000, pace=0.07)

    assert run.asked == list(range(1, 87))


@pytest.mark.parametrize(("time_limit", "longest"), [(None, 15), (10, 1.2)])
def test_very_many_quick_saves_wait_for_a_bounded_time(clock, monkeypatch, time_limit, longest):
    run = Rerun(clock, monkeypatch, latency=0.02, time_limit=time_limit)

    run.save(50_000, pace=0.00001)

    assert run.slept < longest
    assert run.asked[-1] >= 40_000


def test_a_silent_broker_delays_only_one_save(clock, monkeypatch):
    run = Rerun(clock, monkeypatch, latency=3600)

    run.save(100, pace=0.01)
    run.latency = 0.001
    run.save(100, pace=0.01)

    assert run.asked == [1]


@pytest.mark.parametrize(("crashes", "waits"), [(0, 300), (1, 300), (2, 100), (3, 300)])
def test_every_second_run_is_quick_so_that_a_job_that_dies_by_the_clock_advances(clock, monkeypatch, crashes, waits):
    run = Rerun(clock, monkeypatch, latency=0.001, crashes=crashes)

    run.save(300, pace=0.00001)

    assert len(run.asked) == waits


def test_a_run_waits_no_more_once_the_broker_is_known_to_be_down(clock, monkeypatch):
    run = Rerun(clock, monkeypatch, latency=3600)
    run.poll_while_waiting = lambda: run.save_answers.update({1: math.inf})

    run.save(100, pace=0.01)

    assert run.asked == [1]


class Supervisor:
    """Stands in for the executor and the broker of a collector."""

    keep_checkpoint, keep_entries = ExecutorHandle.keep_checkpoint, ExecutorHandle.keep_entries
    is_down = False

    def __init__(self, clock):
        self.running, self.stored, self._clock = {1: Delivery(message=JOB, receipt=1)}, [], clock
        self.collector = progress.NoteCollector(self)

    def note(self, notes):
        self.stored += [] if self.is_down else notes
        return not self.is_down

    def append(self, delivery, note):
        self.stored.append((delivery, note))

    def on_notes(self, *notes):
        for note in notes:
            self.collector.on_frame(self, 1, note)
        self._clock.now += 1
        self.collector.flush()


def test_the_newest_checkpoint_is_stored_after_an_outage_without_another_save(clock):
    supervisor = Supervisor(clock)
    supervisor.is_down = True
    supervisor.on_notes(Note(checkpoint="a"), Note(checkpoint="b"), Note(Progress(1, 2)))
    supervisor.is_down = False

    supervisor.on_notes()
    supervisor.on_notes()

    ((delivery, note),) = supervisor.stored
    assert (delivery.message, note) == (with_checkpoint(JOB, "b"), Note(Progress(1, 2), checkpoint="b"))


def test_a_pending_checkpoint_does_not_remove_the_header_of_a_journal_that_starts_after_it(clock):
    supervisor = Supervisor(clock)

    supervisor.on_notes(Note(checkpoint="a"), Note(entries=[b"1"]), Note(entries=[b"2"]))

    assert [(delivery.message.headers["dibs-journal"], note) for delivery, note in supervisor.stored] == [
        (0, Note(entries=[b"1"], starts_journal=True)),
        (0, Note(entries=[b"2"])),
        (0, Note(checkpoint="a")),
    ]


def test_a_pending_checkpoint_is_dropped_when_its_run_ends(clock):
    supervisor = Supervisor(clock)
    supervisor.collector.on_frame(supervisor, 1, Note(checkpoint="a"))

    supervisor.collector.end(1)
    supervisor.on_notes()

    assert (supervisor.stored, supervisor.collector.saved) == ([], {})


def test_a_cancel_request_ends_a_job_that_was_interrupted():
    assert final(Released()) == Cancelled()


def moved(message, position):
    saved = replace(read_saved(message.headers), values=read_saved({"dibs-checkpoint": position}).values)
    return with_checkpoint(message, replace(saved, is_in_doubt=False).encode())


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


@pytest.mark.parametrize("limits", [OF_DEATHS, OF_ANY_CAUSE])
@pytest.mark.parametrize(("seconds", "is_suspect"), [(0.5, True), (2, False)])
def test_an_excused_job_is_excused_again_only_if_a_run_outlives_its_save(
    clock, monkeypatch, limits, seconds, is_suspect
):
    monkeypatch.setattr(saving, "time", saves.time)
    job = moved(JOB, '{"values":{"last":7}}')
    excused = judge_return(Delivery(message=job, receipt=1, returns=limits.suspect), limits).message
    saver = Saver(excused, make_signature(lambda *, last=Checkpoint(0): None, "walk"), ())
    sent, alarms = [], []
    link = SimpleNamespace(send=sent.append, poll=list, must_interrupt=False, lost=())
    sender = ProgressSender(link, SimpleNamespace(set=lambda *alarm: alarms.append(alarm)))
    saver.watch = ExecutorWatch(link, sender, 1, excused)

    saver.arguments["last"].save(8)
    clock.now += seconds
    for delay, ring in alarms:
        if delay <= seconds:
            ring()

    stored = with_checkpoint(excused, sent[-1].note.checkpoint)
    outcome = judge_return(Delivery(message=stored, receipt=1, returns=limits.suspect), limits)
    assert outcome.message.is_suspect == is_suspect
    assert not read_saved(saver.message.headers).is_in_doubt


@pytest.mark.parametrize("limits", [OF_DEATHS, OF_ANY_CAUSE])
def test_only_the_saves_of_a_suspect_wait_and_only_until_it_has_advanced(limits):
    job = moved(JOB, '{"values":{"last":7}}')
    excused = judge_return(Delivery(message=job, receipt=1, returns=limits.suspect), limits).message
    suspect = judge_return(Delivery(message=excused, receipt=1, returns=limits.suspect), limits).message
    advanced = moved(suspect, '{"values":{"last":8}}')

    reruns = [
        prepare_rerun(Delivery(message=each, receipt=1, returns=1)).message for each in (job, excused, advanced)
    ]

    assert [follows_death(each) for each in (excused, suspect, advanced)] == [False, True, False]
    assert [follows_death(each) for each in reruns] == [False, False, True]


def test_the_error_of_a_crash_counts_the_earlier_ones_too():
    message, errors = JOB, []
    for position in (1, 7, 7, 7):
        outcome = crash(message, f'{{"values":{{"last":{position}}}}}')
        message = outcome.message if isinstance(outcome, RetryIn) else outcome
        errors.append(message.error.partition(".")[0])

    assert errors == ["Crash 1 of 3", "Crash 2 of 4", "Crash 3 of 4", "Crash 4 of 4"]


def test_a_replayed_job_has_three_crashes_again():
    _, letter = crashes_until_dead(JOB, lambda _: 7)

    assert crashes_until_dead(replace(letter, crashes=0), lambda _: 7)[0] == 3


def test_a_crash_is_logged_although_it_changes_the_header_and_a_snooze_is_not(caplog):
    delivery = Delivery(message=replace(JOB, is_suspect=True), receipt=1)

    with caplog.at_level(logging.DEBUG, "dibs.worker"):
        report(delivery, crash(JOB, Saved().encode()))
        report(Delivery(message=JOB, receipt=1), RetryIn(5, JOB, is_snooze=True))

    assert ["Crash 1 of 3" in each for each in caplog.messages] == [True]
