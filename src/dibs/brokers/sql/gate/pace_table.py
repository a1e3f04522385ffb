"""The statements of rates and pauses: the keys' paces in `dibs_rates`, and the resting lines in `dibs_timers`."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping

from dibs.brokers import pacing
from dibs.brokers.pacing import Pace
from dibs.brokers.sql.gate import lines
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.occupied import queues_in

# Served by the primary key.
READ = """
SELECT limit_key, noted_at, free_at_us, paused_until FROM dibs_rates
WHERE limit_key IN (SELECT value FROM json_each(?))
"""
_STORE = """
INSERT OR REPLACE INTO dibs_rates (limit_key, noted_at, free_at_us, paused_until, idle_at) VALUES (?, ?, ?, ?, ?)
"""
_FORGET = "DELETE FROM dibs_rates WHERE limit_key = ?"
_NOTE_NAMESPACE = "UPDATE dibs_rates SET paused_in = ? WHERE limit_key = ?"
# Served by dibs_rates_paused.
PAUSED = "SELECT limit_key FROM dibs_rates WHERE paused_until > 0 AND paused_until > :now AND paused_in = :prefix"
# Served by dibs_rates_idle.
_PRUNE = "DELETE FROM dibs_rates WHERE limit_key IN (SELECT limit_key FROM dibs_rates WHERE idle_at <= ? LIMIT ?)"

# Served by dibs_timers_wake and dibs_timers_since.
_WOKEN = f"""
SELECT * FROM (SELECT line FROM dibs_timers WHERE of_queue = ?1 AND wake <= ?2 ORDER BY wake LIMIT ?3) UNION
SELECT * FROM (SELECT line FROM dibs_timers WHERE of_queue = ?1 AND since > ?2 + {pacing.MAX_STEP_BACK} LIMIT ?3)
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
_WAKE_ALL = "UPDATE dibs_timers SET wake = 0 WHERE wake > 0"
#: The timers of queues without parked jobs, which no claim reads.
UNUSED_TIMERS = f"""dibs_timers WHERE of_queue IN (
    SELECT name FROM {queues_in("dibs_timers", "of_queue")}
    WHERE (SELECT 1 FROM dibs_waiting WHERE of_queue = name LIMIT 1) IS NULL)
"""  # noqa: S608
_PRUNE_TIMERS = f"""
DELETE FROM dibs_timers WHERE (line, of_queue) IN (SELECT line, of_queue FROM {UNUSED_TIMERS} LIMIT ?)
"""  # noqa: S608


class PaceTable:
    """As `GateTable`. A resting line that has jobs always has a timer, which is never later than its key opens."""

    def read(self, connection: Connection, keys: Collection[str]) -> dict[str, Pace]:
        """Return the paces that these keys have."""
        return read(connection, keys)

    def store(self, connection: Connection, paces: Mapping[str, Pace]) -> None:
        """Store the paces of keys that the transaction has locked, after their starts."""
        connection.executemany(
            _STORE,
            [(key, each.noted_at, each.free_at_us, each.paused_until, each.idle_at) for key, each in paces.items()],
        )

    def pause(self, connection: Connection, durations: Mapping[str, int], now: int, prefix: str) -> None:
        """Pause each key of this namespace for so many ms. The keys are not locked."""
        paces = self.read(connection, durations)
        self.store(connection, {key: pacing.after_pause(paces.get(key), ms, now) for key, ms in durations.items()})
        connection.executemany(_NOTE_NAMESPACE, [(prefix, key) for key in durations])

    def forget(self, connection: Connection, keys: Collection[str]) -> None:
        """Delete the paces of these keys, which are not locked, and let their timers run out."""
        connection.executemany(_FORGET, [(key,) for key in keys])
        resting = [lines.RESTING + lines.name(key, is_fair=is_fair) for key in keys for is_fair in (False, True)]
        connection.executemany(_WAKE, [(line,) for line in resting])

    def prune(self, connection: Connection, now: int, most: int) -> int:
        """Delete at most `most` idle paces and unused timers, and return their number."""
        count: int = connection.execute(_PRUNE, (now, most)).rowcount
        return count + int(connection.execute(_PRUNE_TIMERS, (most - count,)).rowcount)

    def woken(self, connection: Connection, queue: str, now: int, most: int) -> list[str]:
        """Return about `most` lines whose timers ran out first, or were set before the clock went back."""
        return [line for (line,) in connection.execute(_WOKEN, (queue, now, most))]

    def next_wake(self, connection: Connection, queue: str, now: int) -> int | None:
        """Return when the next timer runs out after `now`."""
        wake: int | None = connection.execute(_NEXT_WAKE, (queue, now)).fetchone()[0]
        return wake

    def set_timers(self, connection: Connection, wakes: Mapping[str, int], now: int) -> None:
        """Give each of these lines a timer in every queue in which it has jobs, and delete its other timers."""
        connection.executemany(_DROP_TIMERS, [(line,) for line in wakes])
        connection.executemany(_SET_TIMERS, [(line, wake, now) for line, wake in wakes.items()])

    def wake_all(self, connection: Connection) -> None:
        """Let all timers run out, because the terms of a limit may have changed."""
        connection.execute(_WAKE_ALL)


def read(connection: Connection, keys: Collection[str]) -> dict[str, Pace]:
    """Return the paces that these keys have."""
    return {key: Pace(*times) for key, *times in connection.execute(READ, (json.dumps(list(keys)),))}
