"""The check of `dibs chaos` for jobs with `on_crash="bury"`."""

import itertools

import pytest

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import Plan, PlannedJob, orders_by_id
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.verdict import Findings, judge
from dibs.tools.harness.event_log import Event

PLAN = Plan(seed=1, jobs=1200, seconds=8)
JOB = "r.a.0"


def verdict(*runs, server="SQLite", is_dead=False, **faults):
    """Judge a job, given the events of each of its runs. A run's process id is its index, and events take 1 s."""
    account, clock = Account("r"), itertools.count(1)
    account.add([Event("told", 0, 1, 99, JOB)])
    for pid, kinds in enumerate(runs):
        account.add([Event("ready", 0, 1, pid)])
        account.add([Event(kind, next(clock), 1, pid, JOB, f"run {pid}") for kind in kinds.split()])
    orders, dead = {"r.a": PlannedJob("medium", 0, "", None, is_once=True)}, {JOB: "crashed"} if is_dead else {}
    return judge(account, Findings(plan=PLAN, orders=orders, server=server, dead=dead, left=0, **faults))


def kill(pid):
    return [Strike("supervisor", 1.5, frozenset({pid}))]


def test_a_retry_after_a_failure_and_a_burial_after_one_crash_are_expected():
    report = verdict("start fail", "start", is_dead=True)

    assert (report.broken, report.dead, report.once.buried) == ([], {"crashed": 1}, 1)


@pytest.mark.parametrize("server", ["SQLite", "RabbitMQ"])
@pytest.mark.parametrize("first", ["start", "start end"])
def test_any_other_second_run_breaks_a_guarantee(server, first):
    report = verdict(first, "start end", server=server, strikes=kill(0))

    assert (report.broken, report.affected) == (["repeated"], [JOB])


@pytest.mark.parametrize("faults", [{"strikes": kill(7)}, {"outages": [Outage(1.5, 2.0)]}])
def test_only_rabbitmq_may_run_a_duplicate_after_a_fault(faults):
    assert verdict("start end", "start end", server="RabbitMQ", **faults).once.allowed == 1
    assert verdict("start end", "start end", server="PostgreSQL", **faults).broken == ["repeated"]


@pytest.mark.parametrize(("events", "killed", "broken"), [("decoded", 0, 0), ("decoded", 7, 1), ("", 0, 1)])
def test_a_job_may_be_buried_without_a_run_only_if_it_was_about_to_start(events, killed, broken):
    report = verdict(events, is_dead=True, strikes=kill(killed))

    assert (report.broken, report.affected) == (["buried unstarted"] * broken, [JOB] * broken)


def test_a_plan_has_such_jobs_that_fail_and_that_crash():
    assert {order.kind for order in orders_by_id(PLAN, "r").values() if order.is_once} == {
        "medium",
        "flaky",
        "killer",
    }
