"""The formulas of a rate whose starts have costs."""

import itertools
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dibs.brokers import rates
from dibs.model.keys import LONGEST, MAX_BURST, MAX_RATE, Keys, RateOverride, Terms, latest_terms

NOW, MINUTE = 1_700_000_000_000, 60_000


def costly(rate, **more):
    return Terms(rate=rate, max_cost=rate, **more)


def start_all(terms, costs, lateness=(0,)):
    """Return the time and cost of each start. A claim comes late, and starts all jobs that may start by then."""
    starts, state, now, delays = [], None, NOW, itertools.cycle(lateness)
    for cost in costs:
        if (opens := rates.opens_at(state, terms, now)) > now:
            now = opens + next(delays)
        is_forgotten = state and state.is_catching_up and rates.is_idle(state, now)
        state = rates.after_start(None if is_forgotten else state, terms, now, cost)
        starts.append((now, cost))
    return starts


def most_before_the_last(starts, per):
    """Return the most that the starts of one period cost without its last one."""
    periods = ([cost for at, cost in starts[first:] if at < since + per] for first, (since, _) in enumerate(starts))
    return max(sum(costs[:-1]) for costs in periods)


@settings(max_examples=80)
@given(
    st.sampled_from([7, 1000, 180_000, 150_000_000]),
    st.sampled_from([50, 1000, MINUTE]),
    st.sampled_from([0, 0, 0.01, 0.5]),
    st.lists(st.sampled_from([0, 0.003, 0.02, 0.02, 0.15, 1]), min_size=1, max_size=9),
    st.lists(st.sampled_from([0, 0, 1, 9, 21, 49, 60, 3000]), min_size=1, max_size=9),
)
def test_a_period_exceeds_the_rate_and_the_burst_by_less_than_one_job(rate, per, burst, shares, lateness):
    terms = costly(rate, per=per, burst=max(1, int(burst * rate)))
    costs = [max(1, int(share * rate)) for share in shares] * (150 // len(shares))

    assert most_before_the_last(start_all(terms, costs, lateness), per) < rate + terms.burst - 1


@pytest.mark.parametrize("terms", [costly(3000), costly(180_000, per=MINUTE), costly(150_000_000, per=MINUTE)])
@pytest.mark.parametrize("ms", [[1], [10], [2, 30, 900]], ids=["tiny", "small", "mixed"])
@pytest.mark.parametrize("lateness", [[0], [3], [0, 15, 6]])
@pytest.mark.parametrize("burst", [1, 10])
def test_a_backlog_reaches_the_rate_although_starts_are_late(terms, ms, lateness, burst):
    per_ms = terms.rate / terms.per
    starts = start_all(replace(terms, burst=burst), [int(each * per_ms) for each in ms] * 1000, lateness)

    assert sum(cost for _, cost in starts[:-1]) / (starts[-1][0] - NOW) >= 0.97 * per_ms


def test_a_job_without_a_cost_waits_for_the_cost_before_it():
    terms = costly(200_000, per=MINUTE)

    assert start_all(terms, [30_000, 1, 1]) == [(NOW, 30_000), (NOW + 9000, 1), (NOW + 9001, 1)]


@pytest.mark.parametrize(("starts", "wait"), [(6000, MINUTE // 10), (300, 2 * MINUTE)])
def test_a_rate_that_is_set_by_hand_applies_to_the_largest_cost(starts, wait):
    keys, by_hand = Keys(limit="api", rate=600, per=MINUTE, max_cost=600), {"api": RateOverride(starts)}
    paid_with = keys.terms({}, {}, by_hand) if starts < 600 else keys.own_terms

    state = rates.after_start(None, paid_with, NOW, 600)

    assert rates.opens_at(state, keys.terms({}, {}, by_hand), NOW) == NOW + wait


@pytest.mark.parametrize("burst", [1, 40])
def test_costs_that_are_given_back_at_any_time_never_let_the_others_exceed_the_rate(burst):
    terms, draw = costly(100, per=9000, burst=burst), random.Random(burst)
    state, now, starts = None, NOW, []

    for _ in range(4000):
        now += draw.choice([0, 0, 1, 30, 900, 3000])
        if starts and draw.random() < 0.1:
            state = rates.after_return(state, terms, *starts.pop(-draw.randint(1, min(4, len(starts)))))
        elif rates.opens_at(state, terms, now) <= now:
            starts.append((now, draw.choice([1, 5, 30, 100])))
            state = rates.after_start(state, terms, *starts[-1])

    assert len(starts) > 100
    assert most_before_the_last(starts, 9000) < 100 + burst - 1


def test_a_limit_has_costs_if_any_worker_or_the_job_says_so():
    plain = Terms(rate=5)

    assert latest_terms([("api", costly(9)), ("api", plain), ("web", 2)]) == {"api": plain.allowing(9), "web": 2}
    assert Keys(limit="api", rate=9, max_cost=9).terms({"api": plain}, {}) == plain.allowing(9)


def test_extreme_costs_fit_64_bits():
    terms = Terms(rate=1, per=LONGEST, burst=MAX_BURST, max_cost=MAX_RATE)

    assert NOW * 1000 < rates.used_up(terms, NOW, MAX_RATE).free_at_us < 2**63
