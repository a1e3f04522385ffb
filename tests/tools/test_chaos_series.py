"""The check of rates, order and debouncing in `dibs chaos --limits`, given invented records."""

import random
from collections import Counter

import pytest

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.fault_injector import Strike
from dibs.tools.chaos.plan import RATES, SERIAL, Plan, PlannedJob, PlannedSeries, orders_by_id
from dibs.tools.chaos.server import Outage
from dibs.tools.chaos.verdict import Findings, judge
from dibs.tools.harness.event_log import Event

PLAN = Plan(seed=1, jobs=6000, seconds=90, limits="enforced")


def job(name):
    """Return the id of a job. The first letter of its name stands for its producer."""
    return f"r.{name[0]}.{name}.0"


def call(name, at, answer="told", takes=0.001):
    return [Event("offer", at, 1, 1, job(name)), Event(answer, at + takes, 1, 1, job(name))]


def merged(name, at, *answer, **options):
    return [Event("call", at, 1, 1, job(name)), *call(name, at, *answer, **options)]


def run(name, start, end=None, last="end", pid=7, given=""):
    times = {"start": start, "given": start, last: end or start + 0.001}
    return [Event(kind, at, 1, pid, job(name), f"{name}{start}", job(given or name)) for kind, at in times.items()]


def verdict(rule, *records, dead=None, cost=1, **findings):
    events = [event for record in records for event in record]
    account = Account("r")
    account.add(events)
    order = PlannedJob("hopeless", 0.0, "", None, series=PlannedSeries(rule, 0), cost=cost)
    orders = {each.job[:-2]: order for each in events}
    reasons = {job(name): reason for name, reason in (dead or {}).items()}
    return judge(account, Findings(plan=PLAN, orders=orders, server="", dead=reasons, left=0, **findings))


def starts(*times, called=1):
    return [call(f"a{number}", called) + run(f"a{number}", at) for number, at in enumerate(times)]


@pytest.mark.parametrize(("fourth", "broken"), [(1.2, []), (1.15, ["over the rate"])])
def test_the_start_after_a_burst_needs_an_interval(fourth, broken):
    report = verdict("rate", *starts(1.01, 1.02, 1.03, fourth))

    assert (report.broken, len(report.affected), report.series.rated_starts) == (broken, 4 * len(broken), 4)


@pytest.mark.parametrize(("second", "broken"), [(1.5, []), (1.4, ["over the rate"])])
def test_the_next_start_must_wait_for_a_cost(second, broken):
    assert verdict("cost_rate", *starts(1.01, second), cost=25).broken == broken


def test_idle_time_earns_no_more_than_the_burst():
    later = [call(name, 50) + run(name, 50.1) for name in "bcde"]

    assert verdict("rate", *starts(1.1), *later).affected == [job(name) for name in "bcde"]


def test_retries_count_as_starts():
    failures = [run("a", 9 + number / 50, last="fail") for number in range(4)]

    assert verdict("rate", call("a", 1), *failures, run("a", 9.1)).broken == ["over the rate"]


def test_a_flood_from_an_old_backlog_is_seen_if_the_key_runs_one_job_at_a_time():
    flood = starts(9, 9.01, 9.02)

    assert verdict("serial_rate", *flood).broken == ["over the rate"]
    assert verdict("rate", *flood).broken == []


@pytest.mark.parametrize("rule", RATES)
def test_starts_that_are_recorded_late_never_break_a_rate(rule):
    (interval, burst), dice = RATES[rule], random.Random(1)
    for _ in range(30):
        records, free_at, ended, called = [], 0, 0, 1
        for number in range(12):
            called += dice.choice([0, 0, 0, 5 * interval])
            granted = max(called, free_at - (burst - 1) * interval, ended if rule in SERIAL else 0)
            free_at, start = max(free_at, granted) + interval, granted + dice.choice([0, 0, interval, 9 * interval])
            ended = start + 0.001
            records += [call(f"a{number}", called), run(f"a{number}", start)]

        assert verdict(rule, *records).broken == []


def test_the_late_start_of_a_disconnected_worker_breaks_no_rate():
    records = starts(30, 30.02, 30.2)
    again = run("a1", 30.01)

    assert verdict("serial_rate", *records, again, outages=[Outage(2, 3)]).broken == []
    assert verdict("serial_rate", *records, again).broken == ["over the rate"]


def test_jobs_in_order_may_fail_and_crash():
    runs = run("a", 3, last="fail"), run("a", 4, last="pulse"), run("a", 5), run("b", 6)

    report = verdict("order", call("a", 1), call("b", 2), *runs)

    assert (report.broken, report.series.ordered_jobs, report.series.ordered_reruns) == ([], 2, 1)


@pytest.mark.parametrize("outages", [[], [Outage(2, 9)]])
@pytest.mark.parametrize("first", [[], run("a", 3, last="fail"), run("a", 3, last="pulse")])
def test_a_job_must_not_overtake_one_that_has_not_ended_for_good(first, outages):
    report = verdict("order", call("a", 1), call("b", 2), first, run("b", 4), run("a", 5), outages=outages)

    assert (report.broken, report.affected) == (["out of order"], [job("a"), job("b")])


def test_a_batch_has_an_order_but_concurrent_and_unconfirmed_calls_have_none():
    def broken(first, second, answer="told"):
        calls = call(first, 1, answer, takes=1), call(second, 1.5)
        return verdict("order", *calls, run(second, 4), run(first, 5)).broken

    assert broken("a1", "a2") == ["out of order"]
    assert broken("a", "b") == broken("a1", "a2", "uncertain") == []


def test_two_jobs_of_an_ordered_key_must_not_overlap_even_if_they_have_no_order():
    assert verdict("order", call("a", 1), call("b", 1), run("a", 2, 4), run("b", 3, 5)).broken == ["over the limit"]


@pytest.mark.parametrize(("last", "dead"), [("end", None), ("fail", {"a": "failed"})])
def test_only_an_outage_lets_a_job_repeat_after_its_successor(last, dead):
    records = call("a", 1), call("b", 2), run("a", 3, last=last), run("b", 4), run("a", 30, last=last)

    assert verdict("order", *records, dead=dead, outages=[Outage(5, 9)]).broken == []
    assert verdict("order", *records, dead=dead, outages=[Outage(40, 50)]).broken == ["out of order"]


def test_the_last_records_of_a_killed_worker_break_no_order():
    records = call("a", 1), call("b", 2), run("a", 3.1), run("b", 3.2), run("a", 3.3, last="pulse", pid=8)

    assert verdict("order", *records, strikes=[Strike("supervisor", 3, frozenset({8}))]).broken == []


@pytest.mark.parametrize(
    ("only", "broken"),
    [
        (run("a", 3, given="b"), []),
        (run("a", 3), ["stale arguments"]),
        (run("a", 3, given="b", last="pulse"), ["stale arguments"]),
        ([], ["stale arguments"]),
    ],
    ids=["last", "first", "killed", "none"],
)
def test_a_complete_run_must_have_the_arguments_of_the_last_call(only, broken):
    calls = merged("a", 1), merged("b", 2), merged("c", 2.5, "refused")

    report = verdict("debounce", *calls, only)

    assert (report.broken, report.affected) == (broken, [job("b")] * len(broken))
    assert (report.series.debounced_calls, report.limits.unique_calls) == (2, 0)
    assert verdict("debounce", *calls, only, is_whole=False).broken == []


@pytest.mark.parametrize("first", [merged("a", 1, takes=2), merged("a", 1, "uncertain")])
def test_a_concurrent_or_unconfirmed_call_may_be_the_last_but_needs_a_later_run(first):
    assert verdict("debounce", first, merged("b", 2), run("a", 4)).broken == []
    assert verdict("debounce", first, merged("b", 2), run("a", 1.5)).broken == ["stale arguments"]


def test_a_debounced_job_may_be_dead_after_three_crashes():
    runs = [run("a", at, last="pulse", given="b") for at in (3, 4, 5)]

    assert verdict("debounce", merged("a", 1), merged("b", 2), *runs, dead={"a": "crashed"}).broken == []


def test_only_a_long_run_has_slow_rates_and_ordered_jobs_fail_and_crash():
    long, short = (
        [order for order in orders_by_id(plan, "r").values() if order.series]
        for plan in (PLAN, Plan(seed=1, jobs=200, seconds=5, limits="enforced"))
    )

    assert Counter(order.series.rule for order in short) == {
        "rate": 10,
        "serial_rate": 8,
        "order": 16,
        "debounce": 12,
        "cost_rate": 8,
        "joint_rate": 8,
    }
    assert sum(order.series.rule == "slow_rate" for order in long) == 45
    assert {order.kind for order in long if order.series.rule == "order"} >= {"flaky", "hopeless", "killer"}
    assert not any(order.series for order in orders_by_id(Plan(seed=1, jobs=200, seconds=90), "r").values())
