"""How often idle workers ask PostgreSQL for each job. Their timing is real code, and the clock is simulated."""

import math
import random
from types import SimpleNamespace

import pytest

from dibs.brokers.postgres import wakeups

JOBS = 200


@pytest.fixture
def run(monkeypatch):
    """Return a function that gives the polls for each job, the jobs' waits, and the workers that got any."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(wakeups, "time", clock)
    monkeypatch.setattr(wakeups, "random", random.Random(1))

    def run(size, gap, *, by="notification", busy_for=0.0, never_ends=False):
        free_at = {wakeups.Polling(is_notified=True): 0.0 for _ in range(size)}
        arrival, waiting, waits, polls, winners = gap, [], [], 0, set()
        while len(waits) < JOBS:
            worker = min(free_at, key=lambda each: max(each.due, free_at[each]))
            clock.now = max(clock.now, min(arrival, max(worker.due, free_at[worker])))
            if clock.now == arrival:
                waiting.append(arrival)
                arrival += gap
                for each in free_at if by == "notification" else ():
                    each.call(yields=never_ends and each in winners)
                continue
            polls += 1
            if waiting:
                waits.append(clock.now - waiting.pop(0))
                free_at[worker] = clock.now + busy_for
                winners.add(worker)
                worker.win()
            else:
                worker.miss(size, backs_off=False)
            worker.plan(arrival - clock.now if by == "timer" else math.inf, is_timer=by == "timer")
        return polls / JOBS, waits, winners

    return run


@pytest.mark.parametrize("by", ["notification", "timer"])
@pytest.mark.parametrize("gap", [0.05, 0.1, 1.0])
def test_a_job_adds_few_polls_to_those_of_50_idle_workers(run, gap, by):
    polls, waits, _ = run(50, gap, by=by)

    assert polls - 50 * gap / wakeups._USUAL <= 5
    assert max(waits) == pytest.approx(0, abs=1e-6)


@pytest.mark.parametrize("by", ["notification", "timer"])
@pytest.mark.parametrize(("size", "longest"), [(2, 0), (4, 0), (10, 0.06), (50, 0.2)])
def test_the_last_free_worker_answers_within_its_rest(run, size, longest, by):
    _, waits, _ = run(size, 0.37, by=by, busy_for=0.37 * (size - 0.9))

    assert max(waits) <= longest + 1e-6


def test_long_jobs_spread_over_workers_that_have_many_slots(run):
    _, waits, winners = run(10, 0.377, never_ends=True)

    assert len(winners) >= 8
    assert max(waits) <= 0.06
