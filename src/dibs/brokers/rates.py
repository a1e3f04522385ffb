"""The rules of rates, pauses and fair turns, without I/O. Every broker uses them.

A limit's key has one `RateState`, or None if it is idle. Times are ms since 1970 on the clock that decides about
starts. A clock that jumps, in either direction, costs a key one extra burst and its pause at most.

Real starts are a few ms late. If that would cost a key more than `_LOSS` of its rate, the key *catches up*: it counts
each interval from when the last start was due. Its intervals are then a little longer, so no period gains a start.

A cost is paid after the start: a job of cost 500 starts like any other, and closes its key for 500 intervals.
"""

import math
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from dibs.model.keys import LONGEST, Keys, Terms, read_keys
from dibs.model.message import Delivery, Message
from dibs.outcome import Dead, Outcome, RetryIn

#: In ms. If the clock goes back by more than this, the rate states noted before count as idle. Otherwise keys wait it
#: out.
MAX_STEP_BACK = 5000
#: In µs, about 3,000 years. It keeps `RateState.free_at_us` within 64 bits.
_MAX_AHEAD = 10**17
#: The share of a rate that late starts may cost. Of a second, it covers a clock's tick of 15.6 ms and a claim.
_LOSS = 0.022
#: In µs. A key that was open for longer had no job or no worker, and has nothing to catch up on.
_MAX_LATENESS = 50_000
#: In µs. With shorter intervals, an unused start costs less than the lock that giving it back needs.
_WORTH_RETURNING = 1_000_000
#: The reasons for which a job dies before its task is called.
_UNCALLABLE = ("bad-arguments", "unreadable", "unknown-task")


class RateState(msgspec.Struct, frozen=True, gc=False):
    """The record of a key's starts and pauses, from which its next start follows."""

    #: The time of the last start or pause.
    noted_at: int
    #: When the key has its whole burst again. In µs since 1970, because starts can be less than 1 ms apart.
    free_at_us: int = 0
    paused_until: int = 0
    is_catching_up: bool = False

    @property
    def idle_at(self) -> int:
        """The time from which this rate state affects no start."""
        return max(_to_ms(self.free_at_us + (_MAX_LATENESS if self.is_catching_up else 0)), self.paused_until)


def interval_us(terms: Terms, cost: int = 1, *, is_catching_up: bool = False) -> int:
    """Return the µs from a start of this cost to the next one, rounded up; 0 without a rate."""
    if not terms.rate:
        return 0
    period = terms.per * 1000 + (_tolerance_us(terms) if is_catching_up else 0)
    return math.ceil(min(cost * period / terms.rate, LONGEST * 1000))


def longest_interval_us(keys: Keys) -> int:
    """Return the longest `interval_us` among a job's limits, by the terms of its producer."""
    return max((interval_us(each.own_terms, each.cost) for each in keys.limits), default=0)


def opens_at(state: RateState | None, terms: Terms, now: int) -> int:
    """Return when the key may start its next job, which is `now` if it is open.

    The answer changes if the terms change or the clock goes back, so a broker must ask again in these cases.
    """
    return max(next_start(state, terms, now), paused_until(state, now) or now)


def next_start(state: RateState | None, terms: Terms, now: int) -> int:
    """Return when the rate allows the next start, whether or not the key is paused. It is `now` or later."""
    if state is None or not terms.rate or is_idle(state, now):
        return now
    return max(now, _to_ms(_free_at_us(state, terms) - _burst_us(terms)))


def paused_until(state: RateState | None, now: int) -> int | None:
    """Return the end of the key's pause, or None if it is not paused."""
    return None if state is None or state.paused_until <= now or is_idle(state, now) else state.paused_until


def after_start(state: RateState | None, terms: Terms, now: int, cost: int = 1) -> RateState | None:
    """Return the state of an open key that has started a job. Without a rate there is nothing to store."""
    if not terms.rate:
        return None
    closed_us = interval_us(terms, cost)
    if state is None or state.noted_at > now + MAX_STEP_BACK:
        return RateState(now, now * 1000 + closed_us)
    due_us = _free_at_us(state, terms)
    if not terms.has_costs:  # with costs, it can take many small jobs to catch up
        due_us = max(due_us, state.noted_at * 1000)
    late_us, tolerance_us = now * 1000 - due_us, _tolerance_us(terms)
    if tolerance_us and late_us < _MAX_LATENESS and (state.is_catching_up or late_us > _LOSS * closed_us):
        counted_us = max(due_us, now * 1000 - tolerance_us)
        return RateState(now, counted_us + interval_us(terms, cost, is_catching_up=True), is_catching_up=True)
    return RateState(now, max(due_us, now * 1000) + closed_us)


def are_negligible(starts: Iterable[tuple[Terms, int]]) -> bool:
    """Tell whether starts with these terms and costs may count although their jobs do not run."""
    return sum(interval_us(terms, cost) for terms, cost in starts) <= _WORTH_RETURNING


def as_unstarted(delivery: Delivery) -> Delivery:
    """Mark a delivery that will be released before its run, so that it need not wait for its rate again."""
    keys = read_keys(delivery.message.headers)
    limits = keys.limits if keys else ()
    # A worker can fetch a whole burst ahead.
    is_slow = any(interval_us(each.own_terms, max(each.cost, each.burst)) > _WORTH_RETURNING for each in limits)
    return replace(delivery, is_unstarted=True) if is_slow else delivery


def uses_no_start(delivery: Delivery, outcome: Outcome) -> bool:
    """Tell whether a job gives its start back: it is released unstarted, or its worker cannot call its task."""
    match outcome:
        case Dead(run=None):
            return outcome.reason in _UNCALLABLE
        case RetryIn(run=None, message=again):  # a job that becomes a suspect has run, and keeps `unknown_since`
            return again.unknown_since is not None and not again.is_suspect
        case _:
            return delivery.is_unstarted


def after_return(state: RateState, terms: Terms, granted: int, cost: int = 1) -> RateState:
    """Return the state without an unused start from the time `granted`. Later starts keep their full intervals."""
    passed_us = abs(state.noted_at - granted) * 1000
    if terms.rate and terms.burst > 1 and not terms.has_costs and granted <= state.noted_at:
        # Each start added a whole interval, so the rest of one belongs to no later start. Without this, each of many
        # unused starts would leave the time that has passed behind.
        passed_us = max(0, passed_us - (state.free_at_us - granted * 1000) % interval_us(terms))
    return replace(state, free_at_us=state.free_at_us - max(0, interval_us(terms, cost) - passed_us))


def used_up(terms: Terms, now: int, cost: int = 1) -> RateState:
    """Return the state of a key that has just used its whole burst. It is safe if unknown starts cost no more."""
    ahead_us = _burst_us(terms) + interval_us(terms, cost, is_catching_up=True)
    return RateState(now, now * 1000 + ahead_us, is_catching_up=_tolerance_us(terms) > 0)


def pause_of(outcome: Outcome) -> int:
    """Return the ms for which this outcome pauses the first limit's key of its job; 0 for no pause."""
    if isinstance(outcome, RetryIn):
        return math.ceil(outcome.delay * 1000) if outcome.pauses_limit else 0
    return math.ceil(outcome.pause * 1000) if isinstance(outcome, Dead) else 0


def after_pause(state: RateState | None, duration: int, now: int) -> RateState:
    """Return the state of a key that rests for `duration` ms from now on. A longer pause is not shortened."""
    if state is None or is_idle(state, now):
        return RateState(now, 0, now + duration)
    return replace(state, noted_at=max(now, state.noted_at), paused_until=max(state.paused_until, now + duration))


def after_resume(state: RateState) -> RateState:
    """Return the state of a key whose pause an operator has ended. Its rate still counts."""
    return replace(state, paused_until=0)


def dropped_keys(delivered: Message, outcome: Outcome) -> list[str]:
    """Return the keys that a job loses with this outcome, because the code no longer has their limits.

    Their states are then void. Otherwise the jobs behind it would be freed only at the removed rate.
    """
    if not isinstance(outcome, RetryIn) or outcome.run is not None:
        return []
    before, after = read_keys(delivered.headers) or Keys(), read_keys(outcome.message.headers) or Keys()
    kept = {each.limit for each in after.limits}
    return [each.limit_key for each in before.limits if each.is_undeclared and each.limit not in kept]


def is_idle(state: RateState, now: int) -> bool:
    """Tell whether a broker may forget this rate state."""
    return state.idle_at <= now or state.noted_at > now + MAX_STEP_BACK


def next_turn(clock: int, last: int | None) -> int:
    """Return the turn of a job that becomes due.

    `clock` is the highest turn that its queue has started, and `last` the latest turn of its `fair` value. A broker
    may forget `last` once it is not above `clock`.
    """
    return max(clock, last or 0) + 1


def _tolerance_us(terms: Terms) -> int:
    """Return the most lateness that a key catches up on. Without costs, it is too little for two starts at once.

    A burst of starts catches up by itself, and a period with a single start has no room for it. The result must not
    depend on a job's cost, or small jobs would not pay for the time that a large one has gained.
    """
    period = terms.per * 1000
    if terms.has_costs:
        return int(min(_LOSS * period, _MAX_LATENESS))
    if terms.burst > 1 or terms.rate <= 1:
        return 0
    return int(min(period / terms.rate, _LOSS * period, _MAX_LATENESS))


def _free_at_us(state: RateState, terms: Terms) -> int:
    """Limit the stored time to what these terms can cause, so that a raised rate applies at once."""
    ahead_us = _burst_us(terms) + interval_us(terms, terms.max_cost, is_catching_up=state.is_catching_up)
    return min(state.free_at_us, state.noted_at * 1000 + ahead_us)


def _burst_us(terms: Terms) -> int:
    """Return how far a key may run ahead of its rate. A unit of a cost can last less than the µs of rounding."""
    if terms.has_costs and terms.rate:
        return int(min((terms.burst - 1) * terms.per * 1000 / terms.rate, _MAX_AHEAD))
    return min((terms.burst - 1) * interval_us(terms), _MAX_AHEAD)


def _to_ms(us: int) -> int:
    return -(-us // 1000)
