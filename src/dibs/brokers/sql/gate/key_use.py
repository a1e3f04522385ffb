"""Which keys are open during one claim: their holders, their rate states, and the first job of each order."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from dibs.brokers import rates
from dibs.brokers.sql.gate import lines
from dibs.brokers.sql.gate.limit_terms import Numbers, debounce_hold
from dibs.brokers.sql.gate.table import GateTable, Header, decode_keys
from dibs.brokers.tables.connection import Connection
from dibs.model.keys import MAX_RUNNING, Keys, Terms

#: The ms after which a key of a held limit is tried again. The end of the hold wakes it earlier.
_HELD_REST = 60_000


class Candidate(NamedTuple):
    """A due job."""

    queue: str
    seq: int
    #: As `Keys.capacities`. Empty for an expired job, and for a stale row.
    capacities: dict[str, int]
    rank: int = 0
    #: None if it has no `fair` value.
    turn: int | None = None
    keys: Keys = Keys()
    #: Its first limit's key and terms, only if a rate, a pause, an order or another limit can hold the job back.
    key: str = ""
    terms: Terms = Terms()
    #: The `keys`, `key` and `terms` of each further limit.
    more: tuple[Candidate, ...] = ()

    @property
    def limits(self) -> tuple[Candidate, ...]:
        """One value for each limit, if `key` is set."""
        return (self, *self.more) if self.key else ()


class KeyUse:
    """It only reads, and it reads a rate state or an order only for a job that needs it."""

    def __init__(
        self, connection: Connection, gate: GateTable, numbers: Numbers, holders: Iterable[Header], now: int
    ) -> None:
        self._connection = connection
        self._gate = gate
        self._numbers = numbers
        self._running = {**numbers.declared, **numbers.overrides}
        #: The claim has read many lines.
        self.is_crowded = False
        self.reset(holders, {}, now)

    def reset(self, holders: Iterable[Header], covered: Mapping[str, int], now: int) -> None:
        """Count the keys of these jobs as used, and forget everything else. See `Locked` for `covered`."""
        self.now = now
        self._covered = dict(covered)
        self._used = defaultdict[str, int](int)
        self.close(self._numbers.held)
        #: How many limits the holders have after their first.
        self.further_holds = 0
        for header in holders:
            if keys := decode_keys(header):
                self._used[keys.unique] += 1
                self._used[keys.limit_key] += 1
                for each in keys.more:
                    self._used[each.limit_key] += 1
                    self.further_holds += 1
        #: The rate states as they are stored, and as they are after the starts of this claim.
        self._stored: dict[str, rates.RateState | None] = {}
        self._rate_states: dict[str, rates.RateState | None] = {}
        self._firsts: dict[str, int | None] = {}

    def close(self, keys: Iterable[str]) -> None:
        """Count these keys as full."""
        self._used.update(dict.fromkeys(keys, MAX_RUNNING))

    def candidate(self, queue: str, seq: int, header: Header, rank: int, turn: int | None) -> Candidate:
        """Describe a job of a line."""
        if (keys := decode_keys(header)) is None:
            return Candidate(queue, seq, {})
        numbers, name = self._numbers, keys.limit
        if keys.debounce and (hold := debounce_hold(keys.debounce)) in numbers.held:
            return Candidate(queue, seq, {hold: 1}, rank, turn, keys)
        if keys.more:
            first, *more = (
                Candidate(queue, seq, {}, rank, turn, each, each.limit_key, numbers.terms(each))
                for each in keys.limits
            )
            capacities = keys.capacities({each.keys.limit: each.terms for each in (first, *more)})
            return first._replace(capacities=capacities, more=tuple(more))
        if name and (keys.rate or keys.is_ordered or numbers.has_pauses or name in numbers.with_terms):
            terms = numbers.terms(keys)
            capacities = keys.capacities({name: terms})
            return Candidate(queue, seq, capacities, rank, turn, keys, keys.limit_key, terms)
        # A job without keys is its own key, so that concurrent claims can lock it and avoid it.
        return Candidate(queue, seq, keys.capacities(self._running) or {f"#{seq}": 1}, rank, turn, keys)

    def load(self, jobs: Sequence[Candidate]) -> None:
        """Read at once what `acquire` needs for these jobs."""
        if not (jobs := [job for job in jobs if job.key]):
            return
        self._load_rate_states(jobs)
        if keys := {job.key for job in jobs if job.terms.is_ordered}.difference(self._firsts):
            found = self._gate.order.firsts(self._connection, keys)
            self._firsts |= {key: found[key].seq if key in found else None for key in keys}

    def rated_keys(self, jobs: Iterable[Candidate]) -> set[str]:
        """Return the keys of these jobs that can have a rate state."""
        return {each.key for job in jobs for each in job.limits if each.terms.rate or self._numbers.has_pauses}

    def load_covers(self, keys: Iterable[str]) -> None:
        """Read at once how many pending jobs hold these keys."""
        if self._numbers.has_covers and (missing := set(filter(None, keys)).difference(self._covered)):
            self._covered |= dict.fromkeys(missing, 0) | self._gate.covered(self._connection, missing)

    def is_full(self, key: str, job: Candidate) -> bool:
        """Tell whether this is a key of the job, and has no room for it."""
        most = job.capacities.get(key)
        return most is not None and self._used[key] + self._count_covers(key) >= most

    def is_covered(self, key: str, job: Candidate) -> bool:
        """Do as `is_full` for the pending jobs alone."""
        return key in job.capacities and self._count_covers(key) >= job.capacities[key]

    def must_rest(self, key: str, job: Candidate) -> bool:
        """Tell whether the job belongs in the resting line of this full key."""
        return self.is_crowded and self.is_covered(key, job)

    def opens_at(self, job: Candidate) -> int:
        """Return when the rate, the pause and the hold of `job.key` allow a start. It is `now` or later."""
        if self._numbers.held and job.key.rpartition(":")[0] in self._numbers.held:
            return self.now + _HELD_REST
        self._load_rate_states([job])
        return rates.opens_at(self._rate_states.get(job.key), job.terms, self.now)

    def is_paused(self, key: str) -> bool:
        """Tell whether a key that was loaded is paused."""
        return rates.paused_until(self._rate_states.get(key), self.now) is not None

    def find_full(self, keys: Iterable[str], job: Candidate) -> str | None:
        """Return the job's line for the first of these keys that is full."""
        for key in keys:
            if self.is_full(key, job):
                line = lines.name(key, is_fair=job.turn is not None)
                return lines.RESTING + line if self.must_rest(key, job) else line
        return None

    def find_resting(self, limits: Iterable[Candidate], job: Candidate) -> str | None:
        """Return the job's line for the first of these limits that opens later."""
        for each in limits:
            if self.opens_at(each) > self.now:
                return lines.RESTING + lines.name(each.key, is_fair=job.turn is not None)
        return None

    def acquire(self, job: Candidate) -> str | None:
        """Count a start of the job, or return the line in which it must wait."""
        if line := self.find_full(job.capacities, job):
            return line
        if job.key:
            self.load([job])
            if job.terms.is_ordered and self._firsts[job.key] != job.seq:
                if not job.keys.is_ordered:  # it has not joined the order, and may be older than its first job
                    self._firsts[job.key] = None
                return lines.BEHIND + job.key
            if line := self.find_resting(job.limits, job):
                return line
            for each in job.limits:
                self._start(each)
        for key in job.capacities:
            self._used[key] += 1
        return None

    def reserve(self, job: Candidate) -> bool:
        """Do as `acquire`, but ignore rates, pauses and orders. Tell whether the job's keys have room."""
        if self.find_full(job.capacities, job):
            return False
        for key in job.capacities:
            self._used[key] += 1
        return True

    def confirm(self, started: Iterable[Candidate]) -> dict[str, rates.RateState]:
        """Count only these of the acquired jobs for their rates, and return the rate states that have changed."""
        self._rate_states = dict(self._stored)
        rated = [each for job in started for each in job.limits if each.terms.rate]
        for job in rated:
            self._start(job)
        return {job.key: state for job in rated if (state := self._rate_states[job.key]) is not None}

    def _count_covers(self, key: str) -> int:
        if self._numbers.has_covers and key not in self._covered:
            self.load_covers([key])
        return self._covered.get(key, 0)

    def _load_rate_states(self, jobs: Sequence[Candidate]) -> None:
        if keys := self.rated_keys(jobs).difference(self._stored):
            found = dict.fromkeys(keys) | self._gate.rates.read(self._connection, keys)
            self._stored |= found
            self._rate_states |= found

    def _start(self, job: Candidate) -> None:
        before = self._rate_states.get(job.key)
        self._rate_states[job.key] = rates.after_start(before, job.terms, self.now, job.keys.cost)
