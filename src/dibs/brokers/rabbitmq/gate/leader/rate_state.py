"""The leader's record of starts and pauses, and the part of it that the next leader finds in the log of flows.

Pauses and slow starts are stored before any order that follows them. Of a fast limit, the log only says that it is in
use, and the next leader treats each of its keys as just used up. With costs, a limit can have both kinds of starts.
It needs no connection and no clock.
"""

import logging
import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice

import msgspec
from msgspec.structs import replace

from dibs.brokers import rates
from dibs.brokers.rabbitmq.gate.protocol import KeyPause, LoggedRates
from dibs.brokers.rates import RateState
from dibs.model.keys import Keys, Terms

_log = logging.getLogger("dibs.rabbitmq")

#: Starts that are more than this many µs apart are slow.
_SLOW_US = 5_000_000
#: Milliseconds between searches for idle keys.
_SWEEP_INTERVAL = 60_000
#: Idle keys are also searched whenever the number of keys has doubled, from this number on.
_SWEEP_KEYS = 1000
#: The keys or limits in one message. Even the longest fit a server that allows messages of 512 KiB.
_PAGE = 400
_IDLE = RateState(0)


class _Start(msgspec.Struct, gc=False):
    """A start that a worker may still decline."""

    key: str
    before: RateState | None
    after: RateState
    interval_us: int
    #: The `free_at_us` of `after`, less what earlier starts have given back since.
    end_us: int


class RateLimiter:
    """One term. The caller starts no job before `advance` has been told that the log is read or unavailable."""

    def __init__(self, leader_name: str) -> None:
        self._leader_name = leader_name
        #: By `Keys.limit_key`.
        self._states: dict[str, RateState] = {}
        #: The keys that belong in the log, and the fast limits that the log names.
        self._durable: set[str] = set()
        self._fast: dict[str, Terms] = {}
        #: The rate state of any other key of a former leader's fast limit, by the limit's name.
        self._assumed: dict[str, RateState] = {}
        #: The records of former leaders, until the log is read, and the changes that are not stored yet.
        self._inherited: LoggedRates | None = LoggedRates(leader_name, {}, {})
        self._unlogged = LoggedRates(leader_name, {}, {})
        self._pauses: list[KeyPause] = []
        #: The pauses that were applied, and those that were ended early, until their time is over.
        self._applied: set[KeyPause] = set()
        self._ended: set[KeyPause] = set()
        #: By token and key.
        self._starts: dict[str, dict[str, _Start]] = {}
        self._opened_at: int | None = None
        self._swept_at = self._swept_keys = 0
        self._has_warned = False

    def __len__(self) -> int:
        """Return the number of keys in memory."""
        return len(self._states)

    @property
    def has_unapplied_pauses(self) -> bool:
        """Whether some pause exists only in a worker's report."""
        return bool(self._pauses)

    def on_log(self, record: LoggedRates) -> None:
        """Handle a message from the log."""
        if self._inherited is not None and record.owner != self._leader_name:
            self._inherited.keys.update(record.keys)
            self._inherited.fast.update(record.fast)
            self._ended.update(record.ended)

    def add_pauses(self, pauses: Iterable[KeyPause]) -> None:
        """Pause keys at the next `advance`. A repeated pause changes nothing."""
        self._pauses += pauses

    def resume(self, keys: Collection[str]) -> None:
        """End the pauses of these keys from `find_paused`. A report that repeats one does not bring it back."""
        ended = {pause for pause in self._applied if pause.key in keys}
        self._applied -= ended
        self._ended |= ended
        self._unlogged.ended.extend(ended)
        for key in keys:
            self._set(key, rates.after_resume(self._states[key]), is_durable=True)

    def advance(self, now: int, *, is_log_read: bool, is_log_expected: bool) -> bool:
        """Apply the log and the pauses, and forget idle keys. Return whether all keys must be reconsidered."""
        if is_log_expected and not is_log_read and self._opened_at is None:
            return False
        if is_opening := self._opened_at is None:
            self._opened_at = now
        if is_log_read and self._inherited is not None:
            self._inherit(self._inherited, now)
            self._inherited, is_opening = None, True
        while self._pauses:
            key, at, duration = pause = self._pauses.pop()
            if (left := min(duration, at + duration - now)) > 0 and pause not in self._ended:
                self._applied.add(pause)
                before = self._states.get(key) or self._assumed.get(_limit_of(key))
                self._set(key, rates.after_pause(before, left, now), is_durable=True)
        if len(self._states) > 2 * self._swept_keys + _SWEEP_KEYS or abs(now - self._swept_at) > _SWEEP_INTERVAL:
            self._sweep(now)
        return is_opening

    def opens_at(self, keys: Keys, terms: Terms, now: int) -> int:
        """Return when the key of a limited job may start its next job."""
        state = self.find(keys, terms) if terms.rate or self._states else None
        return now if state is None else rates.opens_at(state, terms, now)

    def find(self, keys: Keys, terms: Terms) -> RateState | None:
        """Return the rate state of a limited job's key."""
        if (state := self._states.get(keys.limit_key)) is not None or not terms.rate:
            return state
        if self._inherited is not None and self._opened_at is not None and not _is_slow(terms):
            return _assume(terms, self._opened_at)  # without the log, any fast limit may have been in use
        return self._assumed.get(keys.limit)

    def find_paused(self, now: int) -> dict[str, RateState]:
        """Return the rate states of the paused keys."""
        return {key: state for key, state in self._states.items() if state.paused_until > now}

    def start(self, token: str, keys: Keys, terms: Terms, now: int) -> None:
        """Count the start of a job for one of its limits, which has a rate."""
        key, after = keys.limit_key, rates.after_start(self.find(keys, terms), terms, now, keys.cost)
        if after is not None:
            closed_us, is_slow = rates.interval_us(terms, keys.cost), _is_slow(terms, keys.cost)
            start = _Start(key, self._states.get(key), after, closed_us, after.free_at_us)
            self._starts.setdefault(token, {})[key] = start
            self._set(key, after, is_durable=is_slow)
            if not is_slow and self._fast.get(keys.limit) != terms:
                self._fast[keys.limit] = self._unlogged.fast[keys.limit] = terms

    def take_back(self, tokens: Iterable[str]) -> None:
        """Undo the starts of declined jobs, as far as the later starts of their keys allow."""
        declined = [start for token in tokens for start in self._starts.pop(token, {}).values()]
        for start in sorted(declined, key=lambda start: -start.end_us):
            if (state := self._states.get(start.key)) is None or state.free_at_us < start.end_us:
                continue
            undone = start.before if state is start.after else self._close_gap(state, start)
            if start.key in self._durable:
                self._unlogged.keys[start.key] = undone or _IDLE
            if undone is None:
                del self._states[start.key]
            else:
                self._states[start.key] = undone

    def forget_key(self, key: str) -> None:
        """Open a key whose limit is outdated. See `rates.dropped_keys`."""
        if self._states.pop(key, None) is not None and key in self._durable:
            self._unlogged.keys[key] = _IDLE

    def forget_starts(self, tokens: Iterable[str]) -> None:
        """Record that no worker holds these jobs any longer."""
        for token in tokens:
            self._starts.pop(token, None)

    def take_unlogged(self) -> list[LoggedRates]:
        """Return the changes that must be confirmed before the next order."""
        if not (self._unlogged.keys or self._unlogged.fast):
            return []
        unlogged, self._unlogged = self._unlogged, LoggedRates(self._leader_name, {}, {})
        return list(self._split(unlogged.keys, unlogged.fast, unlogged.ended))

    def dump(self, now: int) -> Iterator[LoggedRates]:
        """Return the messages that replace all earlier ones."""
        if self._inherited is not None:
            return self._split(dict(self._inherited.keys), dict(self._inherited.fast), list(self._ended))
        self._sweep(now)
        in_use = {*map(_limit_of, self._states), *self._assumed}
        self._fast = {name: terms for name, terms in self._fast.items() if name in in_use}
        return self._split({key: self._states[key] for key in self._durable}, dict(self._fast), list(self._ended))

    def _close_gap(self, state: RateState, declined: _Start) -> RateState:
        """Move the later starts of a key forward into a declined one's interval, but not before their own time."""
        gain = max(0, min(declined.interval_us, declined.end_us - state.noted_at * 1000))
        for starts in self._starts.values():
            later = starts.get(declined.key)
            if later is not None and later.end_us > declined.end_us:
                later.end_us -= gain
        return replace(state, free_at_us=state.free_at_us - gain)

    def _inherit(self, stored: LoggedRates, now: int) -> None:
        self._assumed = {name: _assume(terms, now) for name, terms in stored.fast.items()}
        self._fast = stored.fast | self._fast
        for key, state in stored.keys.items():
            if not rates.is_idle(state, now):
                known = [state, *filter(None, (self._states.get(key), self._assumed.get(_limit_of(key))))]
                self._durable.add(key)
                self._states[key] = RateState(
                    max(each.noted_at for each in known),
                    max(each.free_at_us for each in known),
                    max(each.paused_until for each in known),
                )

    def _set(self, key: str, state: RateState, *, is_durable: bool) -> None:
        self._states[key] = state
        if is_durable:
            self._durable.add(key)
            self._unlogged.keys[key] = state
            if self._inherited is not None and not self._has_warned:
                self._has_warned = True
                _log.warning(
                    "Pauses and slow rates will be forgotten when this worker stops, because it cannot open "
                    "dibs.gate.flows. Run a worker once without declare=False. limit=%r",
                    _limit_of(key),
                )

    def _sweep(self, now: int) -> None:
        self._states, self._assumed = _without_idle(self._states, now), _without_idle(self._assumed, now)
        self._durable = {key for key in self._durable if key in self._states}
        self._applied, self._ended = _without_past(self._applied, now), _without_past(self._ended, now)
        if self._inherited is not None:  # nothing takes them
            self._unlogged = LoggedRates(
                self._leader_name, _without_idle(self._unlogged.keys, now), self._unlogged.fast
            )
        self._swept_at, self._swept_keys = now, len(self._states)

    def _split(
        self, keys: Mapping[str, RateState], fast: Mapping[str, Terms], ended: list[KeyPause]
    ) -> Iterator[LoggedRates]:
        for first in range(0, len(ended), _PAGE):
            yield LoggedRates(self._leader_name, {}, {}, ended[first : first + _PAGE])
        states, limits = iter(keys.items()), iter(fast.items())
        while page := dict(islice(states, _PAGE)):
            yield LoggedRates(self._leader_name, page, {})
        while names := dict(islice(limits, _PAGE)):
            yield LoggedRates(self._leader_name, {}, names)


def _is_slow(terms: Terms, cost: int = 1) -> bool:
    return rates.interval_us(terms, cost) > _SLOW_US


def _assume(terms: Terms, now: int) -> RateState:
    """Return the state after the costliest start that is not stored."""
    fast_cost = math.ceil(terms.rate * _SLOW_US / (terms.per * 1000))
    return rates.used_up(terms, now, max(1, min(terms.max_cost, fast_cost)))


def _limit_of(key: str) -> str:
    return key.rpartition(":")[0]


def _without_idle(states: Mapping[str, RateState], now: int) -> dict[str, RateState]:
    return {key: state for key, state in states.items() if not rates.is_idle(state, now)}


def _without_past(pauses: Iterable[KeyPause], now: int) -> set[KeyPause]:
    return {pause for pause in pauses if pause.at + pause.duration > now}
