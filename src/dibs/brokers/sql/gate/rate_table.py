"""What an engine must provide for rates and pauses: a `RateTable`.

The keys' rate states are in `dibs_rates`, and the resting lines in `dibs_timers`.
"""

import json
from abc import abstractmethod
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from dibs.brokers import rates
from dibs.brokers.rates import RateState
from dibs.brokers.sql.gate.lines import FAIR, JOINT, RESTING
from dibs.brokers.tables.connection import Connection, Cursor
from dibs.brokers.tables.occupied import queues_in
from dibs.model.keys import Terms

COLUMNS = "limit_key, idle_at, noted_at, free_at_us, paused_until"
# Served by the primary key.
READ = f"SELECT {COLUMNS} FROM dibs_rates WHERE limit_key IN (SELECT value FROM json_each(?))"  # noqa: S608
_NOTE_NAMESPACE = "UPDATE dibs_rates SET paused_in = ? WHERE limit_key = ?"
# Served by dibs_rates_paused.
PAUSED = "SELECT limit_key FROM dibs_rates WHERE paused_until > 0 AND paused_until > :now AND paused_in = :prefix"
#: The timers of joint lines. Their names continue with a hexadecimal digit.
IS_JOINT = f"""(
    line BETWEEN '{RESTING}{JOINT}' AND '{RESTING}{JOINT}g'
    OR line BETWEEN '{RESTING}{FAIR}{JOINT}' AND '{RESTING}{FAIR}{JOINT}g')
"""
#: The timers of queues without parked jobs, which no claim reads.
UNUSED_TIMERS = f"""dibs_timers WHERE of_queue IN (
    SELECT name FROM {queues_in("dibs_timers", "of_queue")}
    WHERE (SELECT 1 FROM dibs_waiting WHERE of_queue = name LIMIT 1) IS NULL)
"""  # noqa: S608


class UnusedStart(NamedTuple):
    """The start of a job that has not run. See `rates.uses_no_start`."""

    key: str
    terms: Terms
    granted: int
    cost: int = 1


class RateTable(Protocol):
    """As `GateTable`. A resting line that has jobs always has a timer, which is never later than its key opens."""

    @abstractmethod
    def read(self, connection: Connection, keys: Collection[str]) -> dict[str, RateState]:
        """Return the rate states that these keys have."""

    @abstractmethod
    def store(self, connection: Connection, states: Mapping[str, RateState]) -> None:
        """Store the rate states of keys that the transaction has locked, after their starts."""

    @abstractmethod
    def give_back(self, connection: Connection, starts: Sequence[UnusedStart], now: int) -> None:
        """Undo these starts, unless their keys are paused. The keys are not locked. Their timers run out."""

    @abstractmethod
    def pause(self, connection: Connection, durations: Mapping[str, int], now: int, prefix: str) -> None:
        """Pause each key of this namespace for so many ms. The keys are not locked."""

    @abstractmethod
    def resume(self, connection: Connection, keys: Collection[str], now: int) -> int:
        """End the pauses of these keys, which are not locked, and return their number. Their timers run out."""

    @abstractmethod
    def hold_pauses(self, connection: Connection, keys: Collection[str]) -> Collection[str]:
        """Return the keys that were not resumed since a claim read their pauses. `resume` waits for its commit."""

    @abstractmethod
    def forget(self, connection: Connection, keys: Collection[str]) -> None:
        """Delete the rate states of these keys, which are not locked, and let their timers run out."""

    @abstractmethod
    def prune(self, connection: Connection, now: int, most: int) -> int:
        """Delete at most `most` idle rate states and unused timers, and return their number."""

    @abstractmethod
    def next_wake(self, connection: Connection, queue: str, now: int) -> int | None:
        """Return when the next timer runs out after `now`."""

    @abstractmethod
    def set_timers(self, connection: Connection, wakes: Mapping[str, int], now: int) -> None:
        """Give each of these lines a timer in every queue in which it has jobs, and delete its other timers."""

    @abstractmethod
    def wake_joint(self, connection: Connection) -> None:
        """Let the timers of all joint lines run out, because a key opens early. No index leads from it to them."""

    @abstractmethod
    def wake_all(self, connection: Connection) -> None:
        """Let all timers run out, because the terms of a limit may have changed."""


def read(connection: Connection, keys: Collection[str]) -> dict[str, RateState]:
    """Return the states of these keys."""
    return to_states(ask(connection, keys))


def ask(connection: Connection, keys: Collection[str]) -> Cursor:
    """Begin a `read`, which `to_states` completes."""
    return connection.execute(READ, (json.dumps(list(keys)),))


def to_states(found: Cursor) -> dict[str, RateState]:
    """Return the states by key. `RateState.is_catching_up` has no column, because it shows in `idle_at`."""
    states = {}
    for key, idle_at, *times in found:
        state = RateState(*times)
        states[key] = replace(state, is_catching_up=idle_at > state.idle_at)
    return states


def undo_starts(table: RateTable, connection: Connection, starts: Sequence[UnusedStart], now: int) -> None:
    """Do the work of `RateTable.give_back`. No other transaction may change the rate states of these keys."""
    stored = table.read(connection, {start.key for start in starts})
    # `forget` would remove a paused key from its namespace's list.
    states = {key: state for key, state in stored.items() if not rates.paused_until(state, now)}
    for key, terms, granted, cost in starts:
        if key in states:
            states[key] = rates.after_return(states[key], terms, granted, cost)
    if states:
        table.forget(connection, states)
        table.store(connection, states)


def store_pauses(
    table: RateTable, connection: Connection, durations: Mapping[str, int], now: int, prefix: str
) -> None:
    """Do the work of `RateTable.pause`. No other transaction may change the rate states of these keys."""
    states = table.read(connection, durations)
    table.store(connection, {key: rates.after_pause(states.get(key), ms, now) for key, ms in durations.items()})
    connection.executemany(_NOTE_NAMESPACE, [(prefix, key) for key in durations])


def end_pauses(table: RateTable, connection: Connection, keys: Collection[str], now: int) -> int:
    """Do the work of `RateTable.resume`. No other transaction may change the rate states of these keys."""
    states = table.read(connection, keys)
    resumed = {key: rates.after_resume(state) for key, state in states.items() if rates.paused_until(state, now)}
    if resumed:
        table.forget(connection, resumed)
        table.store(connection, resumed)
        table.wake_joint(connection)
    return len(resumed)
