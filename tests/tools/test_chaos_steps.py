"""The check of `dibs chaos` that no saved step is called again."""

import itertools

import pytest

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import Plan, PlannedJob
from dibs.tools.chaos.verdict import Findings, judge
from dibs.tools.harness.event_log import Event

JOB = "r.a.0"


@pytest.mark.parametrize(
    ("runs", "strikes", "expected"),
    [
        (["aa", "aab"], [], (3, 2, {})),
        (["aa", "abb"], [], (4, 1, {JOB: [1]})),
        (["aa", "abb"], [Strike("freeze", 15, until=20)], (4, 1, {})),
        (["aa", "abb"], [Strike("supervisor", 15)], (4, 1, {JOB: [1]})),
    ],
)
def test_a_step_that_is_called_again_breaks_a_guarantee_unless_its_worker_was_frozen(runs, strikes, expected):
    account, clock = Account("r"), itertools.count(0, 10)
    for run, payers in zip("ab", runs, strict=True):
        for kind, detail in [("start", ""), *(("step", payer) for payer in payers), *[("end", "")] * (run == "b")]:
            account.add([Event(kind, next(clock), 1, 1, JOB, run, detail)])
    plan, orders = Plan(seed=1, jobs=9, seconds=30), {"r.a": PlannedJob("long", 1.0, "", None)}

    report = judge(account, Findings(plan=plan, orders=orders, server="SQLite", dead={}, left=0, strikes=strikes))

    assert (report.steps.called, report.steps.reused, report.steps.repeated) == expected
    assert report.broken == (["repeated steps"] if expected[2] else [])
