"""A finished flow's picture outlives its steps, while its last job is kept or one of its jobs is a dead letter."""

from contextlib import closing

import pytest

from dibs import Dibs, UnknownJob
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.sql.consumer import pruner
from dibs.brokers.sql.flows import report as flow_report
from dibs.brokers.sql.transitions import Transaction
from tests.conformance.flowing import Mill, shape
from tests.conftest import make_world
from tests.support.flow_tables import count_rows, prune, with_letter, writing
from tests.support.waiting import until

STEPS, PICTURES = ("dibs_flows", "dibs_members", "dibs_inputs"), ("dibs_pictures", "dibs_picture_members")
DAY = 86_400_000


@pytest.fixture(params=["sqlite", "postgres"])
def mill(request, monkeypatch):
    monkeypatch.setattr(flow_report, "FLOW_KEEP", -60)
    with closing(make_world(request.param, request)) as world, closing(Dibs(world.url)) as app:
        yield Mill(app)


def nested(mill):
    first = mill.number.prepare(1)
    job = mill.total.enqueue([mill.tree.prepare(first.output).output, first.output])
    mill.result(job)
    return first, job


def test_a_worker_deletes_the_steps_with_their_results_and_keeps_the_picture(mill, monkeypatch):
    first, job = nested(mill)
    before = mill.app.control.flow(job.id), mill.app.control.flows()
    monkeypatch.setattr(pruner, "FLOW_KEEP", -60)

    until(lambda: not mill.app.drain() and count_rows(mill, *STEPS) == [0, 0, 0])

    assert (mill.app.control.flow(first.id), mill.app.control.flows()) == before
    assert mill.app.control.flows(status="stalled") == []


def test_the_picture_is_the_same_after_each_batch_of_steps(mill):
    first, job = nested(mill)
    before = mill.app.control.flow(job.id), mill.app.control.flows()

    while count_rows(mill, "dibs_members") != [0]:
        with writing(mill) as session:
            changing = Transaction(session.connection, session.jobs)
            changing.prune_flows(session.jobs.now() + 60_000, 2)
            changing.prune_pictures(2)

        assert (mill.app.control.flow(first.id), mill.app.control.flows()) == before


def test_the_picture_goes_in_batches_when_the_last_job_is_no_longer_kept(mill):
    job = mill.total.using(keep=7200).enqueue([mill.number.prepare(value).output for value in range(7)])
    mill.result(job)

    prune(mill, later=7_000_000, most=3)
    assert shape(mill.app.control.flow(job.id)) == [("number", 7, []), ("total", 1, [0])]
    prune(mill, later=7_300_000, most=3)

    assert (count_rows(mill, *PICTURES), mill.app.control.flows()) == ([0, 0], [])


def test_a_dead_letter_keeps_the_picture_until_it_is_dropped(mill):
    letter, job = with_letter(mill)

    prune(mill, later=30 * DAY)
    (cause,) = mill.app.control.flow(letter.id).causes
    assert (cause.id, "1 is broken" in cause.error) == (letter.id, True)
    mill.app.control.drop([letter.id])
    assert mill.app.control.flow(job.id).counts == {"done": 2, "cancelled": 1}
    prune(mill, later=DAY // 2)

    assert count_rows(mill, *PICTURES) == [0, 0]


def test_the_picture_follows_a_replayed_letter(mill):
    letter, job = with_letter(mill)
    prune(mill)

    mill.replay(1)
    assert mill.app.control.flow(job.id).counts == {"done": 2, "ready": 1}
    mill.drain("dead", letter)
    assert [cause.id for cause in mill.app.control.flow(job.id).causes] == [letter.id]
    prune(mill, later=20_000)
    assert [flow.counts for flow in mill.app.control.flows()] == [{"done": 2, "dead": 1}]
    mill.broken.clear()
    mill.replay(1)
    mill.drain("done", letter)
    prune(mill, later=100_000)

    assert [flow.counts for flow in mill.app.control.flows()] == [{"done": 3}]
    assert len(mill.ran("finish")) == 1


def test_a_letter_that_has_gone_unreported_is_noticed_within_a_day(mill, monkeypatch):
    letter, _ = with_letter(mill)
    prune(mill)
    monkeypatch.setattr("dibs.brokers.sql.flows.pictures.follow", lambda *_: None)

    mill.app.control.drop([letter.id])
    prune(mill, later=2 * DAY)

    assert count_rows(mill, *PICTURES) == [0, 0]


def test_a_picture_holds_no_id_and_shows_no_later_job(mill):
    old = mill.total.using(id="last").enqueue([mill.number.using(id=name).prepare(1).output for name in "ab"])
    old.cancel()
    kept = mill.total.enqueue([mill.number.using(id="c").prepare(1).output])
    assert mill.app.broker.purge("default", state="ready") == 1
    with writing(mill) as session:
        session.connection.execute("UPDATE dibs_members SET changed = changed - 700000")
    prune(mill)
    with writing(mill) as session:
        session.connection.execute("UPDATE dibs_pictures SET taken = taken - 1")

    assert mill.result(mill.number.using(id="c").enqueue(5)) == 5

    assert mill.app.control.flow(kept.id).boxes[0].untimed == 1
    with pytest.raises(UnknownJob):
        mill.app.control.flow("c")


def test_a_new_flow_may_have_the_ids_of_a_picture(mill):
    mill.broken.add(1)
    letter = mill.number.prepare(1)
    mill.total.using(id="import").enqueue([letter.output, mill.number.using(id="part", delay=3600).prepare(2).output])
    mill.serve("dead", letter)
    mill.app.broker.purge("default", state="delayed")
    prune(mill)

    again = mill.total.using(id="import").enqueue([mill.number.using(id="part").prepare(3).output])
    assert mill.result(again) == 3
    prune(mill)

    assert [flow.counts for flow in mill.app.control.flows()] == [{"done": 2}]
    assert mill.app.control.flow("part").counts == {"done": 2}
    assert mill.app.control.flow(letter.id).counts == {"cancelled": 2, "dead": 1}


@pytest.mark.parametrize("copied", [0, 1])
def test_a_flow_from_which_an_older_pruner_has_deleted_steps_is_not_shown(mill, copied):
    job = mill.total.enqueue([mill.number.prepare(value).output for value in range(4)])
    mill.result(job)

    with writing(mill) as session:
        if copied:
            Transaction(session.connection, session.jobs).prune_flows(session.jobs.now() + 60_000, copied)
        FlowTable(session.connection).forget([job.id], 1)

    with pytest.raises(UnknownJob):
        mill.app.control.flow(job.id)
    prune(mill)
    assert count_rows(mill, *STEPS, *PICTURES) == [0] * 5


def test_a_namespace_sees_only_its_own_pictures(mill):
    _, job = with_letter(mill)
    (flow,) = mill.app.control.flows()
    prune(mill)

    with closing(Dibs(mill.app.url, namespace="other")) as other:
        other.task(name="other")(lambda: None).enqueue()
        assert other.control.flows() == []
        with pytest.raises(UnknownJob):
            other.control.flow(job.id)
    assert mill.app.control.flows() == [flow]
