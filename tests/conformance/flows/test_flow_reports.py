"""`app.control` lists flows and describes their graphs, on every broker."""

import asyncio

import pytest

from dibs import BadOption, Done, UnknownJob
from dibs.brokers.rabbitmq.gate.flows import listing
from dibs.brokers.rabbitmq.gate.flows import state as flow_state
from dibs.brokers.sql.flows import report as flow_report
from dibs.brokers.tables.ledger import reports as ledger
from dibs.operations.flows import report
from tests.conformance.asking import a_run, snapshot
from tests.conformance.flowing import Mill, asking, shape
from tests.support.waiting import until


@pytest.fixture
def mill(app):
    return Mill(app)


def test_the_list_has_stalled_flows_first_and_finished_ones_last(mill):
    mill.broken = {1}
    stalled = mill.total.enqueue([mill.number.prepare(1).output, mill.number.prepare(2).output])
    finished = mill.finish.using(id="own id").enqueue([mill.number.prepare(1).ended])
    unfinished = mill.total.enqueue([mill.part(3).output])
    mill.serve("dead", stalled)
    mill.serve("done", finished)

    with asking(mill) as control:
        assert [(flow.id, flow.task, flow.status, flow.counts) for flow in control.flows()] == [
            (stalled.id, "total", "stalled", {"done": 1, "dead": 1, "stalled": 1}),
            (unfinished.id, "total", "unfinished", {"enqueued": 1, "pending": 1}),
            (finished.id, "finish", "finished", {"done": 1, "dead": 1}),
        ]
        assert [flow.id for flow in control.flows(limit=2)] == [stalled.id, unfinished.id]
        assert [flow.id for flow in asyncio.run(control.aflows(status="finished"))] == [finished.id]


def test_children_stand_between_their_parent_and_the_job_that_needs_it(mill, monkeypatch):
    monkeypatch.setattr(listing, "PAGE", 2)
    monkeypatch.setattr(flow_state, "MIN_HELD", 1)  # the next owner reads a snapshot
    monkeypatch.setattr(ledger, "_TIMED_AT_ONCE", 2)
    first = mill.number.prepare(0)
    parent = mill.returning([mill.number.prepare(value).output for value in (1, 2, 3)]).prepare(first.output)
    job = mill.total.enqueue(parent.output)
    mill.result(job)

    with asking(mill) as control:
        flow = control.flow(first.id)

    assert (flow.id, flow.counts, flow.note) == (job.id, {"done": 6}, None)
    assert shape(flow) == [("number", 1, []), ("parent", 1, [0]), ("number", 3, [1]), ("total", 1, [2])]
    assert [(box.parents, box.untimed) for box in flow.boxes] == [([], 0), ([], 0), ([1], 0), ([], 0)]


def test_a_box_has_the_states_and_the_times_of_its_jobs(mill):
    done, running = mill.number.prepare(1), mill.number.prepare(2)
    ready, delayed = mill.part(3), mill.part(4, delay=3600)
    job = mill.total.enqueue([call.output for call in (done, running, ready, delayed)])
    wanted = {"done": [done.id], "running": [running.id], "ready": [ready.id], "delayed": [delayed.id]}

    with mill.holding(done, running) as (consumer, held):
        consumer.settle([(held[0], Done(b"1", run=a_run(seconds=500)))])
        consumer.show(snapshot("host:1", held[1]))
        until(lambda: mill.app.control.flow(job.id).boxes[0].ids == wanted)
        numbers, total = asyncio.run(mill.app.control.aflow(job.id)).boxes

    assert 500 <= numbers.ran < 1000
    assert (total.counts, total.ran, total.waited, total.untimed) == ({"pending": 1}, 0, 0, 0)


def test_the_cause_of_a_stall_is_the_letter_that_a_job_needs(mill):
    mill.broken = {1, 2}
    tolerated, needed = mill.number.prepare(1), mill.number.prepare(2)
    job = mill.total.using(after=tolerated.ended).enqueue([needed.output])
    mill.drain("dead", job, needed)

    with asking(mill) as control:
        (cause,) = control.flow(job.id).causes

    assert (cause.id, cause.queue, cause.reason) == (needed.id, "default", "buried")
    assert "2 is broken" in cause.error


def test_a_flow_beyond_the_limit_has_counts_but_no_boxes(mill, monkeypatch):
    monkeypatch.setattr(report, "MOST_DRAWN", 2)
    job = mill.total.enqueue([mill.part(1).output, mill.part(2).output])

    with asking(mill) as control:
        flow = control.flow(job.id)

    assert (flow.counts, flow.boxes) == ({"enqueued": 2, "pending": 1}, [])
    assert flow.note == "A flow of more than 2 jobs is not drawn."


def test_only_rabbitmq_hides_a_finished_flow_after_ten_minutes(mill, monkeypatch):
    job = mill.total.enqueue([mill.number.prepare(1).output])
    mill.result(job)
    monkeypatch.setattr(flow_report, "FLOW_KEEP", -60)
    monkeypatch.setattr(flow_state, "REMEMBER", -60_000)

    with asking(mill) as control:
        if mill.app.broker.capabilities.is_ledger_exact:
            assert [flow.id for flow in control.flows()] == [control.flow(job.id).id] == [job.id]
        else:
            assert control.flows() == []
            with pytest.raises(UnknownJob, match="ten minutes"):
                control.flow(job.id)


def test_an_app_without_flows_has_none_and_refuses_bad_options(mill):
    control, job = mill.app.control, mill.number.enqueue(1)

    assert control.flows() == []
    with pytest.raises(UnknownJob, match="No flow has the job"):
        control.flow(job.id)
    for options in ({"status": "done"}, {"limit": 0}, {"limit": 1001}):
        with pytest.raises(BadOption, match=next(iter(options))):
            control.flows(**options)
