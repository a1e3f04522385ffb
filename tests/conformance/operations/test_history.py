"""Every start of a job is in its history."""

import pytest

from dibs.ledger.job_info import Note
from dibs.outcome import Dead, Done, Released, RetryIn, Run
from tests.conformance.asking import a_run, life
from tests.support.settling import take
from tests.support.waiting import job, receive, until


def next_run():
    """Return a run that starts in a later millisecond than all earlier events."""
    before = a_run(seconds=0).ended
    until(lambda: a_run(seconds=0).started > before)
    return a_run(seconds=0)


def history(broker, delivery, status, count):
    found = life(broker, delivery.message.id, lambda found: found.status == status and len(found.runs) >= count)
    return [(run.attempt, run.outcome, run.error) for run in found.runs]


def replay(broker):
    until(lambda: broker.dead("a", limit=1))
    next_run()
    assert broker.replay("a") == 1


def test_an_interrupted_run_is_recorded_and_is_not_a_failure(world):
    broker = world.open()
    consumer, (delivery,) = take(broker, job("a", task="t"))
    run = next_run()

    consumer.note([(delivery, Note(interrupted=run))])
    consumer.settle([(delivery, Released())])
    consumer.close()

    found = life(broker, delivery.message.id, lambda found: found.runs)
    (recorded,) = found.runs
    assert (found.status, found.attempt, found.crashes) == ("ready", 1, 0)
    assert (recorded.outcome, Run(recorded.started, recorded.ended)) == ("interrupted", run)
    assert recorded.worker
    assert [each.outcome for each in broker.ledger.runs(0, limit=10).runs] == ["interrupted"]
    assert broker.ledger.failures(limit=10) == []


def test_a_delivery_that_is_started_twice_has_two_runs(world):
    broker = world.open()
    consumer, (delivery,) = take(broker, job("a", task="t"))

    consumer.note([(delivery, Note(interrupted=next_run()))])
    consumer.settle([(delivery, Done(run=next_run()))])

    assert history(broker, delivery, "done", 2) == [(1, "interrupted", None), (1, "done", None)]


@pytest.mark.parametrize("is_private", [False, True])
def test_replays_keep_the_earlier_runs(world, is_private):
    broker = world.open()
    consumer, (delivery,) = take(broker, job("a", task="t", is_private=is_private))
    consumer.settle([(delivery, RetryIn(0.0, delivery.message.after_failure("one"), next_run()))])

    for error in ("two", "three"):
        consumer.settle([(receive(consumer, 1)[0], Dead("failed", error, run=next_run()))])
        replay(broker)
    consumer.settle([(receive(consumer, 1)[0], Done(run=next_run()))])

    expected = [(1, "retry", "one"), (2, "dead", "two"), (1, "dead", "three"), (1, "done", None)]
    assert history(broker, delivery, "done", 4) == [
        (attempt, outcome, None if is_private else error) for attempt, outcome, error in expected
    ]


def test_a_replayed_job_is_no_longer_a_recent_failure(world):
    broker = world.open()
    consumer, (delivery,) = take(broker, job("a", task="t"))
    consumer.settle([(delivery, RetryIn(0.0, delivery.message.after_failure("one"), next_run()))])
    consumer.settle([(receive(consumer, 1)[0], Dead("failed", "two", run=next_run()))])
    consumer.close()

    replay(broker)

    assert history(broker, delivery, "ready", 2) == [(1, "retry", "one"), (2, "dead", "two")]
    assert broker.ledger.failures(limit=10) == []


def test_a_replay_adds_no_run_for_a_job_that_never_started(world):
    broker = world.open()
    consumer, (delivery,) = take(broker, job("a", task="t"))
    consumer.settle([(delivery, Dead("expired", "too late"))])

    replay(broker)
    consumer.settle([(receive(consumer, 1)[0], Done(run=next_run()))])

    assert history(broker, delivery, "done", 1) == [(1, "done", None)]
