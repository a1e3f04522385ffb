"""Large cancels go in batches, and a worker completes them if their caller dies."""

from contextlib import closing

import pytest

from dibs import Dibs, Done
from dibs.brokers.sql import transitions
from dibs.brokers.sql.admin import admin, dead_letters
from dibs.brokers.sql.flows import cancel_backlog, canceller
from dibs.model.selection import EVERY
from tests.conformance.flowing import Mill
from tests.conftest import make_world
from tests.support.flow_tables import count_rows
from tests.support.waiting import until

BATCH, SIZE = 2, 12


@pytest.fixture(params=["sqlite", "postgres"])
def mill(request, monkeypatch):
    monkeypatch.setattr(cancel_backlog, "BATCH", BATCH)
    with closing(make_world(request.param, request)) as world, closing(Dibs(world.url)) as app:
        yield Mill(app)


@pytest.fixture
def changes(monkeypatch):
    """What each transaction has done."""
    made, make = [], transitions.Changes
    monkeypatch.setattr(transitions, "Changes", lambda: made.append(make()) or made[-1])
    return made


def wide(mill, first):
    return mill.total.enqueue([mill.number.prepare(first.output).output for _ in range(SIZE)])


def deep(mill, call):
    for _ in range(SIZE):
        call = mill.number.prepare(call.output)
    return mill.number.enqueue(call.output)


def cancel(mill, job):
    assert mill.app.broker.cancel([job.id]) == {job.id: "cancelled"}


def purge(mill, job):
    assert mill.app.broker.purge("default", state="ready") == 1


def drop(mill, job):
    mill.broken = {1}
    mill.drain("dead", job)
    assert mill.app.broker.drop("default", EVERY) == 1


@pytest.mark.parametrize("shape", [wide, deep])
@pytest.mark.parametrize("command", [cancel, purge, drop])
def test_no_transaction_cancels_a_whole_large_flow(mill, changes, shape, command):
    job = shape(mill, mill.number.prepare(1))

    command(mill, job)

    counts = [sum(event.status == "cancelled" for event in each.ended) for each in changes]
    assert (job.status(), sum(counts)) == ("cancelled", SIZE + 1 + (command is cancel))
    assert max(counts) <= 2 * BATCH
    assert count_rows(mill, "dibs_cancel_backlog", "dibs_cancels") == [0, 0]
    assert mill.app.broker.flows.summary().unfinished_jobs == 0


def test_a_worker_completes_the_cancel_of_a_caller_that_has_died(mill, monkeypatch):
    monkeypatch.setattr(admin, "complete_cancels", lambda *_: None)
    cleanups = [mill.finish.prepare([mill.number.prepare(1).ended]) for _ in range(SIZE)]
    job = mill.number.using(after=cleanups).enqueue(2)
    job.cancel()
    assert job.status() == "pending"

    mill.drain("cancelled", job, *cleanups)

    assert mill.ran("finish") == []
    assert 2 not in mill.ran("number")


def test_a_worker_takes_over_when_the_caller_has_made_no_progress_for_a_while(mill, monkeypatch):
    def die_halfway(engine, flows):
        dying = canceller.Canceller(*flows, is_caller=True)
        for _ in range(3):
            with engine.session() as session:
                dying.step(session)

    monkeypatch.setattr(admin, "complete_cancels", die_halfway)
    monkeypatch.setattr(cancel_backlog, "LEASE_MS", 3_600_000)
    job = mill.total.enqueue([mill.part(1).output for _ in range(SIZE)])
    job.cancel()
    mill.serve("pending", job)

    monkeypatch.setattr(cancel_backlog, "LEASE_MS", 0)

    mill.serve("cancelled", job)


def test_a_worker_completes_the_drop_of_a_caller_that_has_died(mill, monkeypatch):
    monkeypatch.setattr(dead_letters, "complete_cancels", lambda *_: None)
    job = deep(mill, mill.number.prepare(1))
    drop(mill, job)
    assert job.status() == "dead"

    mill.drain("cancelled", job)


def test_the_worker_of_the_last_running_input_cancels_the_many_jobs_behind_it(mill):
    first = mill.number.prepare(1)
    job = wide(mill, first)

    with mill.holding(first) as (consumer, (held,)):
        assert mill.app.broker.cancel([job.id]) == {job.id: "requested"}
        consumer.settle([(held, Done(b"1"))])

        until(lambda: not consumer.receive(1) and job.status() == "cancelled")


def test_a_cleanup_waits_for_the_running_input_of_a_purged_job(mill):
    first = mill.part(1)
    cleanup = mill.finish.enqueue([mill.part(first.output).ended])

    with mill.holding(first, queue="parts") as (consumer, (held,)):
        assert mill.app.broker.purge("parts", state="delayed") == 1
        assert (mill.app.drain(), cleanup.status()) == ([], "pending")
        consumer.settle([(held, Done(b"1"))])

    assert mill.result(cleanup) == ["cancelled"]


def test_the_ready_inputs_of_a_large_flow_are_cancelled_in_batches(mill, changes):
    job = mill.total.enqueue([mill.number.prepare(1).output for _ in range(SIZE)])

    cancel(mill, job)

    counts = [len(each.ended) for each in changes]
    assert sum(counts) == SIZE + 1
    assert max(counts) <= 2 * BATCH
