"""The check of `dibs chaos` that no job with a checkpoint skips an item."""

import itertools
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dibs.tools.chaos import fault_injector
from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import ITEM, Plan, PlannedFault, PlannedJob, orders_by_id
from dibs.tools.chaos.verdict import Findings, judge
from dibs.tools.harness.event_log import Event

PLAN = Plan(seed=1, jobs=900, seconds=30)
JOB = "r.a.0"


def verdict(*runs, is_done=True, strikes=()):
    """Judge a job of five items, given those that each run finished. A run's process id is its index."""
    account, clock = Account("r"), itertools.count()
    for pid, items in enumerate(runs):
        ending = [("end", "")] if is_done and pid == len(runs) - 1 else []
        for kind, detail in [("start", ""), *(("item", str(item)) for item in items), *ending]:
            account.add([Event(kind, next(clock), 1, pid, JOB, f"run {pid}", detail)])
    orders = {"r.a": PlannedJob("saving", 5 * ITEM, "", None)}
    return judge(account, Findings(plan=PLAN, orders=orders, server="SQLite", dead={}, left=0, strikes=strikes))


def test_repeated_items_and_continued_runs_are_counted():
    strikes = [Strike("executor", 0, frozenset({1})), Strike("supervisor", 0, frozenset({0, 3}))]

    report = verdict([1, 2], [1, 2, 3], [], [3, 4], [5], strikes=strikes)

    found = report.checkpoints
    assert (found.jobs, found.items, found.repeated_items, report.broken) == (1, 5, 3, [])
    assert (found.continued, found.continued_after_kill) == (2, 1)


@pytest.mark.parametrize(
    ("runs", "is_done", "skipped"),
    [([[1, 2], [4, 5]], True, [3]), ([[1, 2, 3], []], True, [4, 5]), ([[], [2, 3]], False, [1])],
)
def test_a_skipped_item_breaks_a_guarantee(runs, is_done, skipped):
    report = verdict(*runs, is_done=is_done)

    assert (report.checkpoints.skipped, report.broken, report.affected) == ({JOB: skipped}, ["skipped items"], [JOB])


def test_the_remaining_items_of_an_unfinished_job_are_not_skipped():
    assert verdict([1, 2], is_done=False).checkpoints.skipped == {}


def test_some_jobs_with_a_checkpoint_run_long_enough_for_rabbitmq_to_store_it():
    assert max(order.seconds for order in orders_by_id(PLAN, "r").values() if order.kind == "saving") > 2 * 5


@pytest.mark.parametrize(("age", "kind", "hit"), [(0, "executor", 2), (0, "supervisor", 2), (60, "supervisor", 1)])
def test_the_oldest_run_with_a_checkpoint_is_spared_until_it_is_stored(age, kind, hit, monkeypatch):
    monkeypatch.setattr(fault_injector, "time", SimpleNamespace(monotonic=lambda: age))
    fleet = Mock(workers=[1, 2], executors=lambda worker: [worker], is_frozen=lambda _: False)
    account = Account("r")
    account.add([Event("ready", 0, 1, 1), Event("ready", 0, 2, 2), Event("start", 0, 1, 1, JOB, "run")])
    account.add([Event("item", 0, 1, 1, JOB, "run", "1")])
    injector = fault_injector.FaultInjector(fleet, None, account)

    injector.strike(PlannedFault(0, kind, 0.0, 0.0))

    assert injector.strikes[0].pids == {hit}
