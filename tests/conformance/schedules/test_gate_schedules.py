"""Ticks of unique and limited tasks, on every broker."""

from dibs import Done, Every, Limit
from tests.schedules.stage import history, stage_fixture, stored  # noqa: F401
from tests.support.waiting import receive


def test_a_tick_that_meets_a_waiting_job_is_skipped_and_the_next_one_runs(stage):
    app = stage.app(schedule=Every(minutes=1), unique=True)
    job = app.note.enqueue()
    stage.start(app).consumer.declare_limits({})
    stage.until(lambda: stored(app))

    stage.advance(minutes=1)

    stage.until(lambda: [tick.status for tick in stored(app)["note"].ticks] == ["skipped"])
    assert stage.drain(app, 1) == [job.id]
    stage.until(lambda: job.status() == "done")
    stage.advance(minutes=1)
    stage.until(lambda: history(app) == ["00:01 skipped", "00:02 waiting"])
    assert stage.drain(app, 1) == ["note@2030-01-07T00:02:00Z"]


def test_ticks_are_skipped_while_their_job_waits_for_its_limit(stage):
    app = stage.app(schedule=Every(minutes=1), limit=Limit("api", running=1))
    job, first = app.note.enqueue(), "note@2030-01-07T00:01:00Z"
    consumer = stage.start(app).consumer
    (held,) = receive(consumer, 1)
    consumer.receive(0)
    stage.until(lambda: stored(app))

    stage.advance(minutes=1)
    stage.until(lambda: [each.holders for each in app.broker.gate.blockers(first)] == [[job.id]])
    stage.advance(minutes=1)

    stage.until(lambda: history(app) == ["00:01 waiting", "00:02 skipped"])
    consumer.settle([(held, Done())])
    assert stage.drain(app, 1) == [first]
