"""The parts of the leader, each without the leader around it."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers, Orphans
from dibs.brokers.rabbitmq.gate.decisions.cancelling import GateCanceller
from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.debouncing import Debouncer
from dibs.brokers.rabbitmq.gate.decisions.departures import Departures
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.merging import Merger
from dibs.brokers.rabbitmq.gate.decisions.renewals import RENEW_AFTER, Renewals
from dibs.brokers.rabbitmq.gate.decisions.reports import ReportHandler
from dibs.brokers.rabbitmq.gate.decisions.step import LeaderStep
from dibs.brokers.rabbitmq.gate.decisions.takeover import RESIGN_AFTER, Takeover
from dibs.brokers.rabbitmq.gate.leader.backlog import GateBacklog
from dibs.brokers.rabbitmq.gate.leader.waitlist import Waitlist
from dibs.brokers.rabbitmq.gate.leader.worker_registry import WorkerRegistry
from dibs.brokers.rabbitmq.gate.protocol import Barrier, CancelNotice, Gone
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.queues.gate_stamp import Stamp
from dibs.errors import BrokerUnavailable
from dibs.model.keys import Keys, with_keys
from dibs.model.message import Message

NOW = 1_000_000
LIMITED, UNIQUE = Keys(limit="api"), Keys(unique="aa")


@pytest.fixture
def step():
    return LeaderStep()


@pytest.fixture
def flows():
    return SimpleNamespace(
        log=SimpleNamespace(has_read=lambda _: True, request_barrier=lambda: 1), has_read=lambda _: True
    )


@pytest.fixture
def barriers(flows, step):
    return Barriers("term", flows, step)


@pytest.fixture
def lifecycle(barriers, step):
    waitlist = Waitlist(lambda *_: 0)
    registry = WorkerRegistry(waitlist, max_silence=60)
    with closing(GateBacklog()) as backlog:
        yield JobLifecycle(backlog, waitlist, registry, ControlState(None, bool), barriers, step)


@pytest.fixture
def takeover(lifecycle, barriers, step):
    return Takeover("term", lifecycle.registry, barriers, step)


def add(lifecycle, name, keys=LIMITED, *, place=1, is_admitted=True):
    """Add a job whose id, token and receipt are `name`."""
    message = with_keys(Message(body=b"", queue="q", id=name), keys)
    job = lifecycle.backlog.add(message, Stamp(name, "q", place, is_call=True))
    job.receipt, job.is_admitted = name, is_admitted
    lifecycle.let_wait(name)
    return job


def waiting(lifecycle):
    return [entry.token for entry in lifecycle.waitlist]


def test_a_step_that_was_taken_gets_no_later_effects(step):
    step.acknowledged.append("a")
    step.next_at, step.drops_copies = NOW, True

    taken = step.take()

    assert taken == LeaderStep(acknowledged=["a"], next_at=NOW, drops_copies=True)
    assert step == LeaderStep()


def test_deferred_work_waits_for_its_own_barrier_and_for_the_log(barriers, flows, step):
    barriers.send()
    barriers.defer(Orphans(["a"]))
    barriers.advance(is_full=False)

    for barrier in (Barrier("term", 1), Barrier("former", 2)):
        barriers.on_barrier(barrier)
    assert list(barriers.take_due()) == []
    barriers.on_barrier(step.to_jobs[-1])
    flows.has_read = lambda _: False
    assert list(barriers.take_due()) == []
    flows.has_read = lambda _: True
    assert list(barriers.take_due()) == [Orphans(["a"])]


def test_a_full_leader_waits_for_no_barrier(barriers, step):
    barriers.defer(Orphans(["a"]))

    barriers.advance(is_full=True)

    assert step.to_jobs == []
    assert list(barriers.take_due()) == [Orphans(["a"])]


def test_a_takeover_reads_the_reports_and_then_the_jobs(takeover, barriers, step):
    takeover.on_signal(Barrier("former"))
    assert (takeover.advance(), takeover.reads_jobs) == (False, False)

    takeover.on_signal(step.to_reports[0])
    assert (takeover.advance(), takeover.reads_jobs) == (False, True)
    assert not takeover.advance()

    barriers.on_barrier(step.to_jobs[0])
    assert takeover.advance()


def test_a_long_silence_ends_the_term(takeover):
    takeover.check(RESIGN_AFTER)

    with pytest.raises(BrokerUnavailable):
        takeover.check(RESIGN_AFTER + 1)


def test_a_changed_job_waits_under_a_new_token_and_its_copy_ends_the_old_ones(lifecycle, step):
    job = add(lifecycle, "a")

    lifecycle.replace(job, ["call"])

    assert waiting(lifecycle) == [job.token] != ["a"]
    assert [stamp.replaces for _, stamp in step.copies] == [["a", "call"]]
    assert (step.acknowledged, list(lifecycle.ended)) == (["a"], ["a"])


def test_an_orphan_waits_only_after_its_release(lifecycle):
    lifecycle.hold_orphans(["a"])
    add(lifecycle, "a")
    assert waiting(lifecycle) == []

    lifecycle.release_orphans(["a"])

    assert waiting(lifecycle) == ["a"]


def test_an_ordered_job_starts_only_after_its_barriers(lifecycle, barriers):
    lifecycle.ordering.keep(add(lifecycle, "a", Keys(limit="api", is_ordered=True)))
    lifecycle.ordering.request_barriers()
    assert not lifecycle.waitlist.orders.may_start("a")

    barriers.advance(is_full=True)
    for change in barriers.take_due():
        change.apply()

    assert lifecycle.waitlist.orders.may_start("a")


@pytest.mark.parametrize(("is_inherited", "called"), [(False, 501), (True, 7)])
def test_a_debounced_call_is_newer_than_its_key_unless_a_former_leader_saw_it(
    lifecycle, barriers, takeover, is_inherited, called
):
    debouncer = Debouncer(lifecycle, barriers, takeover)
    earlier, call = add(lifecycle, "a", UNIQUE), add(lifecycle, "b", UNIQUE, place=7, is_admitted=False)
    earlier.called = 500
    lifecycle.backlog.add_sharing(earlier)
    if is_inherited:
        debouncer.inherit(call)

    debouncer.date_call(call)

    assert call.called == called


def test_a_cancel_notice_spares_a_job_that_arrived_after_it(lifecycle, flows, step):
    canceller = GateCanceller(lifecycle, flows, worker="leader")
    add(lifecycle, "earlier")
    add(lifecycle, "later", is_admitted=False)

    for job_id in ("earlier", "later"):
        canceller.on_notice(job_id, NOW)

    assert list(lifecycle.backlog.jobs) == ["later"]
    assert step.acknowledged == ["earlier"]


def test_a_cancel_of_a_merged_call_reaches_its_job(lifecycle, flows):
    merger = Merger(lifecycle, None, GateCanceller(lifecycle, flows, worker="leader"), Covers(lifecycle, None, flows))
    merger.arrivals += [add(lifecycle, name, UNIQUE, is_admitted=False) for name in ("job", "call")]
    merger.admit(NOW)
    assert [job.message.id for job in lifecycle.backlog.jobs.values()] == ["job"]

    merger.arrivals.append(CancelNotice(["call"], 9))
    merger.admit(NOW)

    assert not lifecycle.backlog.jobs


def test_an_old_job_is_renewed_under_its_token(lifecycle, flows, takeover, step):
    renewals = Renewals(lifecycle, flows, takeover)
    add(lifecycle, "a")

    for _ in range(RENEW_AFTER):
        renewals.renew()
        lifecycle.tick()
    assert step.copies == []
    renewals.renew()

    assert [stamp.token for _, stamp in step.copies] == step.acknowledged == ["a"]


def test_the_returns_of_an_unread_job_are_stored_when_it_arrives(lifecycle, flows, takeover, step):
    renewals = Renewals(lifecycle, flows, takeover)
    renewals.count_returns("a", 2)

    renewals.on_delivery(add(lifecycle, "a"), "receipt", 0, 0)
    renewals.renew()

    assert [message.returns for message, _ in step.copies] == [2]


def test_a_spent_report_is_acknowledged_two_ticks_after_the_takeover(lifecycle, takeover, step):
    limiter = SimpleNamespace(has_unapplied_pauses=False)
    departures = Departures(lifecycle, limiter, takeover, None, None, None, stop_ticks=37)
    reports = ReportHandler(lifecycle, limiter, takeover, None, None, departures, None)
    reports.on_gone(Gone("inbox"), "receipt")
    acknowledged = []

    for tick in range(5):
        if tick == 3:
            takeover.is_complete = True
            reports.restart_lingering()
        lifecycle.tick()
        reports.tick()
        acknowledged.append(step.take().acknowledged)

    assert acknowledged == [[], [], [], [], ["receipt"]]
