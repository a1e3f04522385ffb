"""The parts of the owner, each without the owner around it."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs.brokers.rabbitmq.gate.decisions.barriers import Markers, Orphans
from dibs.brokers.rabbitmq.gate.decisions.cancelling import GateCanceller
from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.debouncing import Debouncer
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import Lineup
from dibs.brokers.rabbitmq.gate.decisions.merging import Merger
from dibs.brokers.rabbitmq.gate.decisions.renewals import RENEW_AFTER, Renewals
from dibs.brokers.rabbitmq.gate.decisions.reports import ReportHandler
from dibs.brokers.rabbitmq.gate.decisions.step import LeaderStep
from dibs.brokers.rabbitmq.gate.decisions.takeover import RESIGN_AFTER, Takeover
from dibs.brokers.rabbitmq.gate.leader.backlog import GateBacklog
from dibs.brokers.rabbitmq.gate.leader.waitlist import Waitlist
from dibs.brokers.rabbitmq.gate.leader.worker_registry import WorkerRegistry
from dibs.brokers.rabbitmq.gate.protocol import CancelNotice, Gone, Marker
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
        log=SimpleNamespace(has_read=lambda _: True, request_marker=lambda: 1), has_read=lambda _: True
    )


@pytest.fixture
def markers(flows, step):
    return Markers("term", flows, step)


@pytest.fixture
def lineup(markers, step):
    waitlist = Waitlist(lambda *_: 0)
    registry = WorkerRegistry(waitlist, max_silence=60)
    with closing(GateBacklog()) as backlog:
        yield Lineup(backlog, waitlist, registry, ControlState(None, bool), markers, step)


@pytest.fixture
def takeover(lineup, markers, step):
    return Takeover("term", lineup.registry, markers, step)


def add(lineup, name, keys=LIMITED, *, place=1, is_admitted=True):
    """Add a job whose id, token and receipt are `name`."""
    message = with_keys(Message(body=b"", queue="q", id=name), keys)
    job = lineup.backlog.add(message, Stamp(name, "q", place, is_call=True))
    job.receipt, job.is_admitted = name, is_admitted
    lineup.line_up(name)
    return job


def waiting(lineup):
    return [ticket.token for ticket in lineup.waitlist]


def test_a_step_that_was_taken_gets_no_later_effects(step):
    step.acknowledged.append("a")
    step.next_at, step.drops_copies = NOW, True

    taken = step.take()

    assert taken == LeaderStep(acknowledged=["a"], next_at=NOW, drops_copies=True)
    assert step == LeaderStep()


def test_deferred_work_waits_for_its_own_marker_and_for_the_log(markers, flows, step):
    markers.send()
    markers.defer(Orphans(["a"]))
    markers.advance(is_full=False)

    for marker in (Marker("term", 1), Marker("former", 2)):
        markers.on_marker(marker)
    assert list(markers.take_due()) == []
    markers.on_marker(step.to_jobs[-1])
    flows.has_read = lambda _: False
    assert list(markers.take_due()) == []
    flows.has_read = lambda _: True
    assert list(markers.take_due()) == [Orphans(["a"])]


def test_a_full_owner_waits_for_no_marker(markers, step):
    markers.defer(Orphans(["a"]))

    markers.advance(is_full=True)

    assert step.to_jobs == []
    assert list(markers.take_due()) == [Orphans(["a"])]


def test_a_takeover_reads_the_reports_and_then_the_jobs(takeover, markers, step):
    takeover.on_signal(Marker("former"))
    assert (takeover.advance(), takeover.reads_jobs) == (False, False)

    takeover.on_signal(step.to_reports[0])
    assert (takeover.advance(), takeover.reads_jobs) == (False, True)
    assert not takeover.advance()

    markers.on_marker(step.to_jobs[0])
    assert takeover.advance()


def test_a_long_silence_ends_the_term(takeover):
    takeover.check(RESIGN_AFTER)

    with pytest.raises(BrokerUnavailable):
        takeover.check(RESIGN_AFTER + 1)


def test_a_changed_job_waits_under_a_new_token_and_its_copy_ends_the_old_ones(lineup, step):
    job = add(lineup, "a")

    lineup.replace(job, ["call"])

    assert waiting(lineup) == [job.token] != ["a"]
    assert [stamp.replaces for _, stamp in step.copies] == [["a", "call"]]
    assert (step.acknowledged, list(lineup.ended)) == (["a"], ["a"])


def test_an_orphan_waits_only_after_its_release(lineup):
    lineup.hold_orphans(["a"])
    add(lineup, "a")
    assert waiting(lineup) == []

    lineup.release_orphans(["a"])

    assert waiting(lineup) == ["a"]


def test_an_ordered_job_starts_only_after_its_markers(lineup, markers):
    lineup.ordering.keep(add(lineup, "a", Keys(limit="api", is_ordered=True)))
    lineup.ordering.request_markers()
    assert not lineup.waitlist.orders.may_start("a")

    markers.advance(is_full=True)
    for change in markers.take_due():
        change.apply()

    assert lineup.waitlist.orders.may_start("a")


@pytest.mark.parametrize(("is_inherited", "called"), [(False, 501), (True, 7)])
def test_a_debounced_call_is_newer_than_its_key_unless_a_former_owner_saw_it(
    lineup, markers, takeover, is_inherited, called
):
    debouncer = Debouncer(lineup, markers, takeover)
    earlier, call = add(lineup, "a", UNIQUE), add(lineup, "b", UNIQUE, place=7, is_admitted=False)
    earlier.called = 500
    lineup.backlog.add_sharing(earlier)
    if is_inherited:
        debouncer.inherit(call)

    debouncer.date_call(call)

    assert call.called == called


def test_a_cancel_notice_spares_a_job_that_arrived_after_it(lineup, flows, step):
    canceller = GateCanceller(lineup, flows, worker="owner")
    add(lineup, "earlier")
    add(lineup, "later", is_admitted=False)

    for job_id in ("earlier", "later"):
        canceller.on_notice(job_id, NOW)

    assert list(lineup.backlog.jobs) == ["later"]
    assert step.acknowledged == ["earlier"]


def test_a_cancel_of_a_merged_call_reaches_its_job(lineup, flows):
    merger = Merger(lineup, None, GateCanceller(lineup, flows, worker="owner"), Covers(lineup, None, flows))
    merger.arrivals += [add(lineup, name, UNIQUE, is_admitted=False) for name in ("job", "call")]
    merger.admit(NOW)
    assert [job.message.id for job in lineup.backlog.jobs.values()] == ["job"]

    merger.arrivals.append(CancelNotice(["call"], 9))
    merger.admit(NOW)

    assert not lineup.backlog.jobs


def test_an_old_job_is_renewed_under_its_token(lineup, flows, takeover, step):
    renewals = Renewals(lineup, flows, takeover)
    add(lineup, "a")

    for _ in range(RENEW_AFTER):
        renewals.renew()
        lineup.tick()
    assert step.copies == []
    renewals.renew()

    assert [stamp.token for _, stamp in step.copies] == step.acknowledged == ["a"]


def test_the_returns_of_an_unread_job_are_stored_when_it_arrives(lineup, flows, takeover, step):
    renewals = Renewals(lineup, flows, takeover)
    renewals.count_returns("a", 2)

    renewals.on_delivery(add(lineup, "a"), "receipt", 0, 0)
    renewals.renew()

    assert [message.returns for message, _ in step.copies] == [2]


def test_a_spent_report_is_acknowledged_two_ticks_after_the_takeover(lineup, takeover, step):
    reports = ReportHandler(lineup, SimpleNamespace(has_unapplied_pauses=False), takeover, None, None, None, None)
    reports.on_gone(Gone("inbox"), "receipt")
    acknowledged = []

    for tick in range(5):
        if tick == 3:
            takeover.is_complete = True
            reports.restart_lingering()
        lineup.tick()
        reports.tick()
        acknowledged.append(step.take().acknowledged)

    assert acknowledged == [[], [], [], [], ["receipt"]]
