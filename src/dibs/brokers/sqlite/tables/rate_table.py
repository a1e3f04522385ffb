"""The statements of rates and pauses for SQLite."""

from collections.abc import Collection, Mapping, Sequence

from dibs.brokers import rates
from dibs.brokers.rates import RateState
from dibs.brokers.sql.gate import lines
from dibs.brokers.sql.gate.rate_table import (
    IS_JOINT,
    UNUSED_TIMERS,
    RateTable,
    UnusedStart,
    end_pauses,
    read,
    store_pauses,
    undo_starts,
)
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.occupied import queues_in

# Served by the primary key.
_STORE = """
INSERT OR REPLACE INTO dibs_rates (limit_key, noted_at, free_at_us, paused_until, idle_at) VALUES (?, ?, ?, ?, ?)
"""
_FORGET = "DELETE FROM dibs_rates WHERE limit_key = ?"
# Served by dibs_rates_idle.
_PRUNE = "DELETE FROM dibs_rates WHERE limit_key IN (SELECT limit_key FROM dibs_rates WHERE idle_at <= ? LIMIT ?)"

# Served by dibs_timers_wake and dibs_timers_since.
_WOKEN = f"""
SELECT * FROM (SELECT line FROM dibs_timers WHERE of_queue = ?1 AND wake <= ?2 ORDER BY wake LIMIT ?3) UNION
SELECT * FROM (SELECT line FROM dibs_timers WHERE of_queue = ?1 AND since > ?2 + {rates.MAX_STEP_BACK} LIMIT ?3)
"""  # noqa: S608 -- of constants
_NEXT_WAKE = "SELECT min(wake) FROM dibs_timers WHERE of_queue = ? AND wake > ?"
_DROP_TIMERS = "DELETE FROM dibs_timers WHERE line = ?"
# Served by dibs_waiting_line, with one lookup for each queue that has parked jobs.
_SET_TIMERS = f"""
INSERT INTO dibs_timers (line, of_queue, wake, since)
SELECT ?1, name, ?2, ?3 FROM {queues_in("dibs_waiting", "of_queue")}
WHERE (SELECT 1 FROM dibs_waiting WHERE of_queue = name AND line = ?1)
"""  # noqa: S608
_WAKE = "UPDATE dibs_timers SET wake = 0 WHERE line = ?"
_WAKE_JOINT = f"UPDATE dibs_timers SET wake = 0 WHERE {IS_JOINT}"  # noqa: S608
_WAKE_ALL = "UPDATE dibs_timers SET wake = 0 WHERE wake > 0"
_PRUNE_TIMERS = f"""
DELETE FROM dibs_timers WHERE (line, of_queue) IN (SELECT line, of_queue FROM {UNUSED_TIMERS} LIMIT ?)
"""  # noqa: S608


class SqliteRateTable(RateTable):
    def read(self, connection: Connection, keys: Collection[str]) -> dict[str, RateState]:
        return read(connection, keys)

    def store(self, connection: Connection, states: Mapping[str, RateState]) -> None:
        connection.executemany(
            _STORE,
            [(key, each.noted_at, each.free_at_us, each.paused_until, each.idle_at) for key, each in states.items()],
        )

    def give_back(self, connection: Connection, starts: Sequence[UnusedStart], now: int) -> None:
        undo_starts(self, connection, starts, now)

    def pause(self, connection: Connection, durations: Mapping[str, int], now: int, prefix: str) -> None:
        store_pauses(self, connection, durations, now, prefix)

    def resume(self, connection: Connection, keys: Collection[str], now: int) -> int:
        return end_pauses(self, connection, keys, now)

    def hold_pauses(self, connection: Connection, keys: Collection[str]) -> Collection[str]:  # noqa: ARG002
        return keys

    def forget(self, connection: Connection, keys: Collection[str]) -> None:
        connection.executemany(_FORGET, [(key,) for key in keys])
        connection.executemany(_WAKE, [(line,) for line in lines.resting(keys)])

    def prune(self, connection: Connection, now: int, most: int) -> int:
        count: int = connection.execute(_PRUNE, (now, most)).rowcount
        return count + int(connection.execute(_PRUNE_TIMERS, (most - count,)).rowcount)

    def next_wake(self, connection: Connection, queue: str, now: int) -> int | None:
        wake: int | None = connection.execute(_NEXT_WAKE, (queue, now)).fetchone()[0]
        return wake

    def set_timers(self, connection: Connection, wakes: Mapping[str, int], now: int) -> None:
        connection.executemany(_DROP_TIMERS, [(line,) for line in wakes])
        connection.executemany(_SET_TIMERS, [(line, wake, now) for line, wake in wakes.items()])

    def wake_joint(self, connection: Connection) -> None:
        connection.execute(_WAKE_JOINT)

    def wake_all(self, connection: Connection) -> None:
        connection.execute(_WAKE_ALL)


def woken(connection: Connection, queue: str, now: int, most: int) -> list[str]:
    """Return about `most` lines whose timers ran out first, or were set before the clock went back."""
    return [line for (line,) in connection.execute(_WOKEN, (queue, now, most))]
