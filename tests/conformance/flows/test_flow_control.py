"""Cancels, replays and counts know the whole flow, on every broker."""

import pytest

from dibs import Dead, Done
from dibs.model.message import now_ms
from dibs.outcome import Cancelled, Released
from tests.conformance.asking import a_run, life
from tests.conformance.flowing import Mill
from tests.support.waiting import until


@pytest.fixture
def mill(app):
    return Mill(app)


@pytest.mark.parametrize(
    "outcome",
    [Cancelled(), Done(b"1"), Dead("failed", "Oops"), Released()],
    ids=lambda outcome: type(outcome).__name__,
)
def test_a_cancelled_job_ends_only_when_its_running_inputs_have_stopped(mill, outcome):
    running, waiting = mill.part(1), mill.part(2, delay=3600)
    middle = mill.total.prepare([running.output])
    merge = mill.finish.prepare([middle.ended, waiting.ended])
    cleanup = mill.finish.enqueue([merge.ended])

    with mill.holding(running, queue="parts") as (consumer, (held,)):
        assert mill.app.broker.cancel([merge.id]) == {merge.id: "requested"}
        until(lambda: not consumer.receive(0) and consumer.cancelled())
        mill.serve("cancelled", waiting)
        mill.has("pending", middle, merge, cleanup)
        life(mill.app.broker, merge.id, lambda info: info.cancel_asked is not None)
        assert mill.runs == []
        consumer.settle([(held, outcome)])
        mill.has("cancelled", middle, merge)

    assert mill.result(cleanup) == ["cancelled"]
    assert mill.runs == [("finish", ["cancelled"])]


def test_a_cancel_reaches_the_children_of_an_input_that_fans_out_meanwhile(mill):
    child = mill.part(1)

    @mill.app.task(name="parent")
    def parent():
        job.cancel()
        return child.output

    call = parent.prepare()
    job = mill.finish.enqueue([call.ended])

    mill.serve("cancelled", call, job)

    mill.app.drain()
    assert mill.runs == []


def test_a_replay_does_not_revive_a_cancelled_job(mill):
    mill.broken = {1}
    letter, waiting = mill.number.prepare(1), mill.part(2)
    stalled = mill.total.prepare([letter.output])
    job = mill.finish.enqueue([letter.ended, stalled.ended, waiting.ended])
    mill.serve("dead", stalled)
    job.cancel()
    mill.serve("cancelled", stalled, waiting, job)

    mill.replay(1)

    with mill.holding(letter) as (consumer, (held,)):
        mill.has("cancelled", stalled, job)
        consumer.settle([(held, Done(b"1", run=a_run()))])
    mill.drain("done", letter)
    assert mill.runs == [("number", 1)]


def test_a_replay_clears_the_expiry_of_all_jobs_that_wait_for_the_letter(mill):
    mill.broken = {1}
    letter, other = mill.number.prepare(1), mill.part(2)
    brief = mill.total.using(expires=0.001)
    stalled, unrelated = brief.prepare([letter.output]), brief.prepare([other.output])
    job = brief.using(after=unrelated.ended).enqueue([stalled.output, other.output])
    expired = now_ms() + 10
    mill.serve("dead", stalled)
    until(lambda: now_ms() > expired)
    mill.broken = set()

    mill.replay(1)

    mill.serve("done", stalled)
    assert mill.result(job) == 3  # RabbitMQ has a new owner
    assert mill.has("dead", unrelated).reason == "expired"


def test_the_broker_counts_pending_jobs_and_those_that_a_command_would_change(mill):
    mill.broken = {1}
    letter, shared = mill.number.prepare(1), mill.part(2)
    stalled = mill.total.prepare([letter.output])
    left = mill.total.prepare([stalled.output, shared.output])
    right = mill.total.using(queue="parts").prepare([shared.output])
    cleanup = mill.finish.enqueue([left.ended, right.ended])
    mill.serve("dead", stalled)
    broker = mill.app.broker
    flows = broker.flows

    with mill.holding():
        until(lambda: flows.summary().stalled_jobs == 1)  # RabbitMQ first elects an owner

        until(lambda: {each.name: each.pending for each in broker.queues()} == {"default": 2, "parts": 1})
        assert [flows.reach("cancel", [job.id]) for job in (cleanup, left, right, letter)] == [4, 3, 2, 0]
        assert flows.reach("cancel", [left.id, right.id, "unknown"]) == 2
        assert [flows.reach(change, [letter.id]) for change in ("drop", "replay")] == [2, 1]
        assert [flows.reach_of_purge(queue, ["ready"]) for queue in ("parts", "default")] == [2, 0]
        assert [flows.awaited(job.id) for job in (cleanup, shared)] == [[("parts", "number")], []]
        assert flows.links(letter.id).is_open
