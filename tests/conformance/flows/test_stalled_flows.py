"""A flow is stalled as soon as one of its jobs needs a dead letter, on every broker."""

import pytest

from dibs.operations.actions.cancelling import BulkCancel, cancel_flow
from tests.conformance.flowing import Mill, asking
from tests.support.waiting import until


@pytest.fixture
def mill(app):
    mill = Mill(app)
    mill.broken = {1}
    return mill


def test_a_flow_is_stalled_while_other_inputs_still_wait(mill):
    needed, tolerated = mill.number.prepare(1), mill.number.prepare(1)
    stalled = mill.total.enqueue([needed.output, mill.part(2).output])
    unfinished = mill.finish.enqueue([tolerated.ended, mill.part(3).ended])
    mill.serve("dead", needed, tolerated)

    with asking(mill) as control:
        until(lambda: all("dead" in flow.counts for flow in control.flows()))
        summary = mill.app.broker.flows.summary(is_thorough=True)
        assert [(flow.id, flow.status) for flow in control.flows()] == [
            (stalled.id, "stalled"),
            (unfinished.id, "unfinished"),
        ]
        assert control.flow(stalled.id).status == "stalled"
        assert (summary.stalled_flows, [cause.id for cause in summary.causes]) == (1, [needed.id])
        assert stalled.status() == "pending"


def test_a_flow_with_a_stalled_job_and_a_held_up_one_counts_once(mill):
    middle = mill.total.prepare([mill.number.prepare(1).output])
    job = mill.total.enqueue([middle.output, mill.part(2).output])
    mill.serve("dead", middle)

    with asking(mill) as control:
        summary = mill.app.broker.flows.summary(is_thorough=True)
        assert [flow.id for flow in control.flows()] == [job.id]
        assert (summary.stalled_flows, summary.stalled_jobs, summary.held_up_jobs) == (1, 1, 1)


def test_a_cancel_of_the_flow_takes_all_last_jobs_and_starts_no_cleanup(mill):
    letter, slow = mill.number.prepare(1), mill.part(2)
    stalled = mill.total.prepare([letter.output])
    cleanup = mill.finish.prepare([letter.ended, slow.ended])
    mill.app.enqueue_many([stalled, cleanup, mill.total.prepare([slow.output])])
    mill.serve("dead", stalled)

    with asking(mill):
        assert cancel_flow(mill.app.broker, letter.id)
    mill.drain("cancelled", stalled, cleanup, slow)

    with asking(mill) as control:
        until(lambda: control.flow(letter.id).counts == {"cancelled": 4, "dead": 1})
        assert not cancel_flow(mill.app.broker, letter.id)
    assert mill.runs == [("number", 1)]


def test_a_filter_that_names_a_flow_cancels_its_stalled_jobs_and_no_other_filter_does(mill):
    jobs = [mill.total.enqueue([mill.total.prepare([mill.number.prepare(1).output]).output]) for _ in range(2)]
    mill.drain("dead", *jobs)
    control, tags = mill.app.control, {"dibs-flow": jobs[0].id}

    assert control.cancel(task="total") == control.cancel(tags=tags, status="pending") == 0
    assert BulkCancel(mill.app.broker, {"tags": tags}).describe() == "2 jobs (2 stalled)"
    assert control.cancel(tags=tags) == 2

    mill.drain("cancelled", jobs[0])
    assert (jobs[1].status(), len(mill.letters())) == ("dead", 2)


def test_a_pending_job_that_stalls_after_the_question_is_cancelled(mill):
    job = mill.total.enqueue([mill.part(1).output])
    with asking(mill):
        mill.has("pending", job)
    found = BulkCancel(mill.app.broker, {"task": "total"})
    mill.drain("dead", job)

    found.carry_out()

    mill.drain("cancelled", job)
