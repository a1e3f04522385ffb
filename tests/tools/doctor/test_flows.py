"""Findings about flows."""

import pytest
from msgspec.structs import replace

from dibs.brokers.flows.contract import FlowSummary
from tests.conformance.flowing import Mill
from tests.dashboard.scenes import snapshot
from tests.support.waiting import TIMEOUT, until
from tests.support.worlds import open_app
from tests.tools.doctor.looking import found, look


def test_a_stalled_flow_is_named_with_its_cause_and_counts_as_one_death(shared_world):
    with open_app(shared_world) as app:
        mill = Mill(app)
        mill.broken.add(1)
        cause = mill.number.prepare(1)
        jobs = app.enqueue_many(mill.total.prepare([cause.output]) for _ in range(12))
        mill.drain("dead", *jobs)
        with mill.holding():
            until(lambda: app.broker.flows.summary().stalled_jobs == 12)
            findings = found(look(app.url, app.declared(), namespace=app.namespace))

    assert findings["flows-stalled"].what.startswith("12 jobs in 1 flow cannot start")
    assert findings["flows-stalled"].mend.endswith(f"dibs dead replay {cause.id}")
    assert "dead-letters-grow" not in findings


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_flows_that_no_worker_can_advance_are_reported(shared_world, monkeypatch):
    monkeypatch.setattr("dibs.tools.doctor.snapshot._LONGEST_REFRESH", TIMEOUT)
    with open_app(shared_world) as app:
        mill = Mill(app)
        before = look(app.url, namespace=app.namespace)
        mill.total.enqueue([mill.number.prepare(1).output])

        until(lambda: app.broker.flows.summary().unread)
        seen = look(app.url, namespace=app.namespace)

    assert (before.troubles, before.flows.unread, seen.troubles) == ([], 0, [])
    assert found(seen)["flows-unread"].severity == "problem"
    assert "flows-large" in found(replace(seen, flows=FlowSummary(unfinished_jobs=500_001)))


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_member_that_waits_at_the_gate_beside_an_idle_worker_is_not_stuck(shared_world, monkeypatch):
    def is_seen():
        consumer.show(snapshot("new:1"))
        snapshots.append(seen := look(app.url, app.declared(), namespace=app.namespace))
        return seen.workers and not seen.flows.unread and waiter.id in {job.id for job in seen.waiting}

    snapshots = []
    monkeypatch.setattr("dibs.tools.doctor.snapshot._STUCK_AFTER", -1000)
    monkeypatch.setattr("dibs.brokers.rabbitmq.gate.flows.releases.WINDOW", 1)
    with open_app(shared_world) as app:
        mill = Mill(app)
        first, waiter = mill.number.prepare(1), mill.number.prepare(2)
        mill.total.enqueue([first.output])
        with mill.holding(first) as (consumer, _):
            mill.total.enqueue([waiter.output])
            until(is_seen)

    assert snapshots[-1].stuck == []
