"""The rules of rates, pauses and turns."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dibs.brokers import rates
from dibs.model.keys import LONGEST, MAX_BURST, MAX_RATE, MIN_RATE, Keys, Terms, with_keys
from dibs.model.message import Delivery, Message
from dibs.outcome import Dead, Done, RetryIn, Run

NOW, HOUR = 1_700_000_000_000, 3_600_000
JOB = Message(body=b"", queue="default", id="1")

rate_terms = st.builds(Terms, rate=st.integers(1, 20), per=st.integers(1, 3000), burst=st.integers(1, 6))
gaps = st.lists(st.sampled_from([0, 0, 0, 0, 1, 7, 500, 20_000]), min_size=30, max_size=60)
few = settings(max_examples=60, deadline=None)


def start_all(terms, delays, state=None, now=NOW):
    """Start one job after each delay, as early as the rules allow. Forget the state whenever a broker may."""
    starts = []
    for delay in delays:
        now = rates.opens_at(state, terms, now + delay)
        assert rates.opens_at(state, terms, now) == now
        state = rates.after_start(None if state is None or rates.is_idle(state, now) else state, terms, now)
        starts.append(now)
    return starts


def start_late(terms, lateness, tick_us=1000):
    """Start each job so many ms after its key has opened, and then at the clock's next tick."""
    starts, state, now = [], None, NOW
    for late in lateness:
        now = rates.opens_at(state, terms, now) + late
        now = (now * 1000 + -now * 1000 % tick_us) // 1000
        state = rates.after_start(
            None if state and state.is_catching_up and rates.is_idle(state, now) else state, terms, now
        )
        starts.append(now)
    return starts


@few
@given(rate_terms, gaps)
def test_no_period_has_more_starts_than_the_rate_and_the_burst_allow(terms, delays):
    starts = start_all(terms, delays)

    most = max(sum(first <= start < first + terms.per for start in starts) for first in starts)
    assert most <= terms.rate + terms.burst - 1


@pytest.mark.parametrize(
    ("terms", "last"),
    [(Terms(rate=20), 5000), (Terms(rate=0.5), 200_000), (Terms(rate=5000, burst=10), 19), (Terms(), 0)],
)
def test_a_backlog_reaches_the_rate(terms, last):
    assert start_all(terms, [0] * 101)[-1] - NOW == last


@few
@given(st.integers(1, 200), st.lists(st.sampled_from([0, 0, 1, 9, 15, 20, 40, 60]), min_size=1, max_size=30))
def test_making_up_for_late_starts_adds_no_start_to_a_period(rate, lateness):
    starts = start_late(Terms(rate=rate), lateness * (2 * rate // len(lateness) + 1) + [0] * rate)

    assert min(later - first for first, later in zip(starts, starts[rate:], strict=False)) >= 1000


@pytest.mark.parametrize("rate", [1, 2, 3, 10, 20, 33, 50])
@pytest.mark.parametrize(
    ("lateness", "tick_us"), [([1], 1000), ([6], 1000), ([0, 19, 3], 1000), ([0], 15_600), ([2, 6], 15_625)]
)
def test_a_rate_is_reached_and_never_exceeded_although_starts_are_late(rate, lateness, tick_us):
    starts = start_late(Terms(rate=rate), lateness * 300, tick_us)

    assert (len(starts) - 1) * 1000 / (starts[-1] - starts[0]) >= 0.97 * rate
    assert min(later - first for first, later in zip(starts, starts[rate:], strict=False)) >= 1000


def test_an_idle_time_is_not_made_up_for():
    *_, first, second = start_late(Terms(rate=50), [0, 9, 500, 0])

    assert second - first == 20


def test_an_idle_key_saves_up_only_its_burst():
    starts = start_all(Terms(rate=1, burst=3), [0, HOUR, 0, 0, 0])

    assert [start - NOW - HOUR for start in starts[1:]] == [0, 0, 0, 1000]


def test_a_used_up_key_waits_one_interval_and_has_no_burst():
    terms = Terms(rate=1, burst=3)

    assert start_all(terms, [0, 0], rates.used_up(terms, NOW)) == [NOW + 1000, NOW + 2000]


def test_a_raised_or_removed_rate_applies_to_a_key_that_waits():
    state = rates.after_start(None, Terms(rate=1, per=HOUR), NOW)

    assert rates.opens_at(state, Terms(rate=10), NOW) == NOW + 100
    assert rates.opens_at(state, Terms(), NOW) == NOW


@pytest.mark.parametrize("jump", [-1000 * HOUR, -rates.MAX_STEP_BACK - 1, 1000 * HOUR])
def test_a_clock_that_jumps_releases_one_burst(jump):
    terms = Terms(rate=1, burst=2)
    state = rates.after_pause(rates.used_up(terms, NOW), 60_000, NOW)

    starts = start_all(terms, [0] * 4, state, NOW + jump)

    assert [start - NOW - jump for start in starts] == [0, 0, 1000, 2000]


def test_a_small_step_back_is_waited_out():
    state = rates.after_start(None, Terms(rate=1), NOW)

    assert rates.opens_at(state, Terms(rate=1), NOW - rates.MAX_STEP_BACK) == NOW + 1000


@pytest.mark.parametrize("terms", [Terms(), Terms(rate=1)])
def test_the_longest_pause_holds_with_or_without_a_rate(terms):
    state = rates.after_pause(rates.after_pause(None, 30_000, NOW), 1000, NOW + 5)

    assert rates.opens_at(state, terms, NOW + 10) == rates.paused_until(state, NOW + 10) == NOW + 30_000
    assert [rates.is_idle(state, NOW + passed) for passed in (29_999, 30_000)] == [False, True]


def test_a_short_pause_does_not_shorten_the_wait_for_the_rate():
    terms = Terms(rate=1, per=HOUR)

    assert rates.opens_at(rates.after_pause(rates.after_start(None, terms, NOW), 5, NOW), terms, NOW) == NOW + HOUR


@pytest.mark.parametrize("rate", [MIN_RATE, MAX_RATE])
@pytest.mark.parametrize("per", [1, LONGEST])
def test_extreme_terms_fit_64_bits(rate, per):
    terms = Terms(rate=rate, per=per, burst=MAX_BURST)

    assert NOW * 1000 < rates.used_up(terms, NOW).free_at_us < 2**63


def test_only_an_outcome_that_asks_for_it_pauses():
    outcomes = [RetryIn(1.5, JOB, None, pauses_limit=True), Dead("failed", "", pause=2), RetryIn(3, JOB), Done()]

    assert [rates.pause_of(outcome) for outcome in outcomes] == [1500, 2000, 0, 0]


def test_a_rate_state_is_void_only_if_a_job_leaves_a_limit_that_no_worker_declares():
    declared = with_keys(JOB, Keys(limit="api", rate=1))
    undeclared = with_keys(JOB, Keys(limit="api", rate=1, is_undeclared=True))
    freed = RetryIn(0, JOB)

    assert rates.dropped_keys(undeclared, freed)
    assert not rates.dropped_keys(declared, freed)
    assert not rates.dropped_keys(undeclared, RetryIn(0, declared))
    assert not rates.dropped_keys(undeclared, replace(freed, run=Run(1, 2)))


def test_a_new_value_gets_the_next_turn_and_a_busy_one_goes_behind_its_own_jobs():
    assert [rates.next_turn(50, last) for last in (None, 7, 9000)] == [51, 51, 9001]


@pytest.mark.parametrize("burst", [1, 2, 5])
def test_starts_that_are_given_back_at_any_time_never_let_the_others_exceed_the_rate(burst):
    terms, draw = Terms(rate=3, per=9000, burst=burst), random.Random(burst)
    state, now, starts = None, NOW, []

    for _ in range(5000):
        now += draw.choice([0, 0, 1, 30, 900, 3000])
        if starts and draw.random() < 0.1:
            state = rates.after_return(state, terms, starts.pop(-draw.randint(1, min(4, len(starts)))))
        elif rates.opens_at(state, terms, now) <= now:
            state = rates.after_start(state, terms, now)
            starts.append(now)

    most = 3 + burst - 1
    assert len(starts) > 100
    assert min(later - first for first, later in zip(starts, starts[most:], strict=False)) >= 9000


def test_many_starts_that_are_given_back_leave_the_whole_burst():
    terms, state = Terms(rate=1, per=3_600_000, burst=70), None
    granted = range(NOW, NOW + 700, 10)
    for now in granted:
        state = rates.after_start(state, terms, now)

    for at in granted[:60]:
        state = rates.after_return(state, terms, at)

    for _ in range(60):
        assert rates.opens_at(state, terms, now) == now
        state = rates.after_start(state, terms, now)
    assert rates.opens_at(state, terms, now) >= granted[60] + 3_600_000


@pytest.mark.parametrize("burst", [2, 5, 30])
def test_a_start_that_is_given_back_frees_no_more_than_if_it_had_never_counted(burst):
    terms, draw = Terms(rate=7, per=9000, burst=burst), random.Random(burst)

    for _ in range(100):
        state, now, starts = None, NOW, []
        for _ in range(30):
            now += draw.choice([0, 0, 0, 1, 30, 400, 1286, 3000])
            if len(starts) > 1 and draw.random() < 0.3:
                state, exact = rates.after_return(state, terms, starts.pop(draw.randrange(len(starts)))), None
                for at in starts:
                    exact = rates.after_start(exact, terms, at)
                assert state.free_at_us >= exact.free_at_us
            elif rates.opens_at(state, terms, now) <= now:
                state = rates.after_start(state, terms, now)
                starts.append(now)


@pytest.mark.parametrize(("rate", "burst", "is_given_back"), [(0.5, 1, True), (1, 70, True), (100, 10, False)])
def test_an_unused_start_is_given_back_unless_the_burst_refills_within_a_second(rate, burst, is_given_back):
    headers = {"dibs-keys": {"limit": "api", "rate": rate, "burst": burst}}

    delivery = rates.as_unstarted(Delivery(message=replace(JOB, headers=headers), receipt=1))

    assert delivery.is_unstarted is is_given_back
