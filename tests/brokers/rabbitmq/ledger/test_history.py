"""The parts of a job's history, and its stored form. `test_index.py` tests them together."""

from dibs.brokers.rabbitmq.ledger.entries import GATED, Began, Enqueued, Settled
from dibs.brokers.rabbitmq.ledger.history.call import RecordedCall
from dibs.brokers.rabbitmq.ledger.history.outcomes import RecordedOutcomes
from dibs.brokers.rabbitmq.ledger.history.runs import RecordedNotes, RecordedRuns
from dibs.brokers.rabbitmq.ledger.index import rows
from dibs.brokers.tables.states import DEAD, DONE, READY


def enqueued(**fields):
    return Enqueued("j", "a", "t", 0, None, None, 4, 1000, False, b"{}", **fields)


def ended(outcome, at, *, attempt=1, queue="a", **fields):
    return Settled("j", queue, "t", 0, outcome, at, "host:1", attempt, 0, 1000, False, at - 5, at, **fields)


def began(started, worker):
    return Began("j", "a", "t", 0, started, worker, 1, started)


def test_a_workers_headers_win_over_an_enqueue_that_is_recorded_later():
    call = RecordedCall()
    call.add_headers('{"a":"worker"}')

    call.add_enqueued(enqueued(headers='{"a":"producer","b":"producer"}'))

    assert call.headers == '{"a":"worker","b":"producer"}'


def test_only_a_gated_job_takes_the_queue_in_which_it_ran():
    plain, gated = RecordedCall(), RecordedCall()
    plain.add_enqueued(enqueued())
    gated.add_enqueued(enqueued(headers=f'{{"{GATED}":true}}'))

    for call in (plain, gated):
        call.add_ended(ended("done", 10, queue="b"), has_ended=False)

    assert (plain.queue, gated.queue) == ("a", "b")


def test_of_two_snoozes_in_one_millisecond_the_second_decides():
    snoozes = [ended("retry", 10, snoozes=(1, "")), ended("retry", 10, snoozes=(2, ""), due=5000)]

    for recorded in (snoozes, snoozes[::-1]):
        outcomes = RecordedOutcomes()
        for entry in recorded:
            outcomes.add_retry(entry)

        assert outcomes.due == 5000


def test_the_newest_retry_decides_how_a_job_waits():
    outcomes = RecordedOutcomes()

    outcomes.add_retry(ended("retry", 20, attempt=2, due=90, error="second"))
    outcomes.add_retry(ended("retry", 10, due=15, error="first"))

    assert (outcomes.state, outcomes.attempt, outcomes.due, outcomes.error) == (READY, 3, 90, "second")


def test_a_further_end_counts_once_the_first_is_forgotten():
    outcomes = RecordedOutcomes()
    assert outcomes.add_end(ended("dead", 10))
    assert not outcomes.add_end(ended("done", 30))
    assert outcomes.add_end(ended("dead", 10))
    assert outcomes.state == DEAD

    assert outcomes.forget_before(20)

    assert (outcomes.state, outcomes.ended, outcomes.further_ends) == (DONE, 30, [])


def test_a_long_run_that_snoozes_is_neither_listed_nor_lost():
    runs = RecordedRuns()
    runs.add_ended(ended("retry", 15, is_snooze=True))
    runs.add_began(began(10, "host:1"))
    runs.add_began(began(50, "host:2"))

    runs.find_lost([], [])

    assert (runs.added, runs.lost) == ([], [])


def test_of_two_checkpoints_in_one_millisecond_the_higher_count_is_the_newer():
    notes = RecordedNotes()

    notes.add_checkpoint(5, '{"count":10}')
    notes.add_checkpoint(5, '{"count":9}')

    assert notes.headers == {"dibs-checkpoint": '{"count":10}'}


def test_a_run_is_lost_when_the_next_one_begins():
    runs = RecordedRuns()
    runs.add_began(began(50, "host:2"))
    runs.add_began(began(10, "host:1"))

    runs.find_lost([], [])

    assert runs.lost == [(1, 10, 50, "host:1", "lost", None)]


def test_a_run_that_ended_is_not_lost():
    runs = RecordedRuns()
    runs.add_began(began(10, "host:1"))
    runs.add_ended(ended("retry", 20))

    runs.find_lost([], [50])

    assert (runs.lost, runs.begun) == ([], [])


def test_the_newest_notes_count_until_they_are_forgotten():
    notes = RecordedNotes()
    notes.add_progress(20, b"2")
    notes.add_progress(10, b"1")
    notes.add_log(10, ["old"])

    notes.forget_before(15)

    assert notes == RecordedNotes(progress=(20, b"2"), log=None)


def test_each_column_is_the_field_of_its_name():
    job = rows.from_columns("j", rows.COLUMNS, 1)

    for column in rows.COLUMNS:
        field = "is_private" if column == "private" else column
        assert [getattr(part, field) for part in (job, job.call, job.outcomes) if hasattr(part, field)] == [column]
    assert rows.to_columns(job, 0) == rows.COLUMNS
