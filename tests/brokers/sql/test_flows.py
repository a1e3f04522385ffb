"""What the SQL broker adds to flows: exact counts, taken ids, pruning and moves."""

import tracemalloc
from contextlib import closing

import pytest

from dibs import Dibs, Done, JobExists
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.flows import member_records as flows
from dibs.outcome import FannedOut
from dibs.tools.move.mover import Mover
from tests.conformance.flowing import Mill
from tests.conftest import make_world
from tests.support.flow_tables import count_rows
from tests.support.waiting import until

TABLES = ("dibs_flows", "dibs_members", "dibs_inputs")


@pytest.fixture(params=["sqlite", "postgres"])
def mill(request):
    with closing(make_world(request.param, request)) as world, closing(Dibs(world.url)) as app:
        yield Mill(app)


@pytest.fixture
def local(tmp_path):
    with closing(Dibs(f"sqlite:///{tmp_path}/local.db")) as app:
        yield Mill(app)


def counts(mill):
    (info,) = [info for info in mill.app.broker.queues() if info.name == "default"]
    return info.ready, info.delayed, info.dead


def test_a_pending_job_counts_as_delayed_and_a_stalled_job_as_nothing(mill):
    mill.broken = {1}
    job = mill.total.enqueue([mill.number.prepare(1).output])
    assert counts(mill) == (1, 1, 0)

    mill.drain("dead", job)

    assert counts(mill) == (0, 0, 1)
    assert mill.app.broker.ledger.backlog().counts == {}
    assert mill.app.broker.purge("default", state="delayed") == 0
    assert mill.app.broker.flows.summary().stalled_jobs == 1


def test_purging_the_delayed_jobs_ends_the_pending_ones(mill):
    mill.app.queue("other")
    middle = mill.total.prepare([mill.number.prepare(1).output])
    job = mill.finish.using(queue="other").enqueue([middle.ended])

    assert mill.app.broker.purge("default", state="delayed") == 1

    assert mill.result(job) == ["cancelled"]
    assert mill.app.broker.flows.summary().unfinished_jobs == 0


def test_the_id_of_a_member_stays_in_use_while_its_flow_is_remembered(mill):
    mill.total.enqueue([mill.number.using(id="one").prepare(1).output])
    mill.app.broker.purge("default", state="ready")

    with pytest.raises(JobExists) as raised:
        mill.total.enqueue([mill.number.using(id="one").prepare(1).output])

    assert (list(raised.value.ids), counts(mill)) == (["one"], (0, 0, 0))


def test_a_fan_out_with_a_taken_id_is_a_dead_letter_and_enqueues_nothing(mill):
    @mill.app.task(name="spread")
    def spread() -> int:
        return mill.total.prepare([mill.number.using(id="taken").prepare(1).output]).output

    mill.number.using(id="taken", delay=3600).enqueue(0)
    job = spread.enqueue()

    mill.drain("dead", job)

    assert "taken is already in use" in job.info().error
    assert counts(mill) == (0, 1, 1)


def test_a_cancel_during_the_run_that_fans_out_reaches_the_children(mill):
    @mill.app.task(name="spread")
    def spread() -> int:
        job.cancel()
        return mill.tree.prepare(1).output

    job = spread.enqueue()

    (outcome,) = mill.app.drain()

    assert isinstance(outcome, FannedOut)
    mill.has("cancelled", job, *outcome.children)
    assert [run.outcome for run in job.info().runs] == ["fan-out"]


def test_a_cancel_asks_the_worker_of_a_running_member(mill):
    member = mill.number.prepare(1)
    job = mill.total.enqueue([member.output])

    with mill.holding(member) as (consumer, held):
        job.cancel()
        until(lambda: not consumer.receive(0) and list(consumer.cancelled()) == held)
        consumer.settle([(held[0], Done(b"1"))])

    assert (job.status(), mill.app.drain()) == ("cancelled", [])


def test_finished_flows_are_deleted_in_pages_and_stalled_ones_stay(mill, monkeypatch):
    mill.broken = {-1}
    stalled = mill.total.enqueue([mill.number.prepare(-1).output])
    mill.result(mill.total.enqueue([mill.number.prepare(value).output for value in range(7)]))
    assert count_rows(mill, *TABLES) == [2, 10, 8]
    monkeypatch.setattr(pruner, "FLOW_KEEP", 0)
    monkeypatch.setattr(pruner, "_AT_ONCE", 3)

    with mill.holding() as (consumer, _):
        until(lambda: not consumer.receive(1) and count_rows(mill, *TABLES) == [1, 2, 1])

    mill.broken = set()
    mill.replay(1)
    assert mill.result(stalled) == -1


def test_a_dead_letter_is_replayed_after_its_flow_was_deleted(mill, monkeypatch):
    monkeypatch.setattr(pruner, "FLOW_KEEP", 0)
    mill.broken = {1}
    member = mill.number.prepare(mill.total.prepare([1]).output)
    mill.result(mill.finish.enqueue([member.ended]))
    until(lambda: not mill.app.drain() and count_rows(mill, *TABLES) == [0, 0, 0])
    mill.broken = set()

    mill.replay(1)

    assert mill.result(mill.app.job(member.id)) == 1
    assert count_rows(mill, *TABLES) == [0, 0, 0]


def test_a_move_leaves_unfinished_flows_and_takes_the_letters_of_finished_ones(mill, local):
    mill.broken = {1, 2}
    over = mill.number.prepare(2)
    stalled = mill.total.enqueue([mill.number.prepare(1).output])
    mill.result(mill.finish.enqueue([over.ended]))
    unfinished = mill.total.enqueue([mill.number.prepare(3).output])
    plain = mill.number.using(tags={"a": "b"}).enqueue(4)

    mover = Mover(mill.app.broker, local.app.broker, types={}, on_doubt=print, on_progress=lambda _: None)
    mover.run(["default"])

    assert (counts(mill), counts(local)) == ((1, 1, 1), (1, 0, 1))
    local.replay(1)
    local.drain("done", over, plain)
    mill.broken = set()
    mill.replay(1)
    assert (mill.result(stalled), mill.result(unfinished)) == (1, 3)


def forget_member(mill, job_id):
    """Leave a cancelled step with this id, and no job."""
    mill.total.enqueue([mill.number.using(id=job_id).prepare(1).output])
    assert mill.app.broker.purge("default", state="ready") == 1


def test_a_plain_job_with_the_id_of_a_remembered_member_cannot_fan_out(mill):
    forget_member(mill, "one")
    job = mill.tree.using(id="one").enqueue(0)

    mill.app.drain()

    assert (job.status(), mill.ran("number")) == ("dead", [])
    assert "one is already in use" in job.info().error
    assert mill.app.broker.flows.summary().unfinished_jobs == 0


def test_the_replay_of_a_plain_job_does_not_revive_a_member_with_its_id(mill):
    forget_member(mill, "one")
    mill.broken = {1}
    mill.drain("dead", mill.number.using(id="one").enqueue(1))

    mill.replay(1)

    assert mill.app.broker.flows.summary().unfinished_jobs == 0


def test_a_result_that_many_jobs_need_is_not_copied_for_all_at_once(local, monkeypatch):
    monkeypatch.setattr(flows, "_RELEASED_AT_ONCE", 2)
    size, count = 200_000, 60
    length = local.app.task(name="length")(lambda text: text.count("x"))
    source = length.prepare("")
    job = local.total.enqueue([length.prepare(source.output).output for _ in range(count)])

    with local.holding(source) as (consumer, (held,)):
        tracemalloc.start()
        try:
            consumer.settle([(held, Done(b'"%b"' % (b"x" * size)))])
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    assert peak < size * count / 2
    assert local.result(job) == size * count
