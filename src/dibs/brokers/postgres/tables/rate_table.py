"""The statements of rates and pauses for PostgreSQL. See `functions/rates.sql`.

Only the holder of a key's lock changes its rate state. A statement on timers skips those that are being replaced.
"""

from collections.abc import Collection, Mapping, Sequence

from dibs.brokers.postgres.tables.gate_snapshot import GateSnapshots
from dibs.brokers.rates import RateState
from dibs.brokers.sql.gate import lines, rate_table
from dibs.brokers.sql.gate.limit_terms import Numbers
from dibs.brokers.sql.gate.rate_table import RateTable
from dibs.brokers.tables.connection import Connection

_AWAIT_KEYS = "SELECT dibs_await_keys(?)"
# Served by the primary key.
_STORE = """
INSERT INTO dibs_rates (limit_key, noted_at, free_at_us, paused_until, idle_at)
SELECT * FROM unnest(
    CAST(? AS text[]), CAST(? AS bigint[]), CAST(? AS bigint[]), CAST(? AS bigint[]), CAST(? AS bigint[]))
ON CONFLICT (limit_key) DO UPDATE SET noted_at = excluded.noted_at, free_at_us = excluded.free_at_us,
    paused_until = excluded.paused_until, idle_at = excluded.idle_at
"""
# Served by the primary key. This lock holds up only a DELETE, as in `_FORGET`.
_HOLD_PAUSES = """
SELECT limit_key FROM unnest(CAST(? AS text[])) AS wanted, LATERAL (
    SELECT limit_key FROM dibs_rates WHERE limit_key = wanted AND +paused_until > 0 FOR KEY SHARE SKIP LOCKED) AS held
"""
_FORGET = "SELECT dibs_forget_rates(?, ?)"
_PRUNE = "SELECT dibs_prune_rates(?, ?)"
_NEXT_WAKE = "SELECT dibs_next_wake(?, ?)"
_SET_TIMERS = "SELECT dibs_set_timers(?, ?, ?)"
# Served by dibs_timers_of.
_WAKE_JOINT = f"""
UPDATE dibs_timers SET wake = 0, xid = pg_current_xact_id()
WHERE ctid = ANY(ARRAY(SELECT ctid FROM dibs_timers WHERE {rate_table.IS_JOINT} FOR UPDATE SKIP LOCKED))
"""  # noqa: S608 -- of constants
# Served by dibs_timers_wake.
_WAKE_ALL = """
UPDATE dibs_timers SET wake = 0, xid = pg_current_xact_id()
WHERE ctid = ANY(ARRAY(SELECT ctid FROM dibs_timers WHERE wake > 0 FOR UPDATE SKIP LOCKED))
"""


class PostgresRateTable(RateTable):
    def __init__(self, snapshots: GateSnapshots) -> None:
        self._snapshots = snapshots
        #: The terms under which this connection has set timers.
        self._timed_under: Numbers | None = None

    def read(self, connection: Connection, keys: Collection[str]) -> dict[str, RateState]:
        return self._snapshots.read_ahead(connection, keys, rate_table.read)

    def store(self, connection: Connection, states: Mapping[str, RateState]) -> None:
        rows = [
            (key, each.noted_at, each.free_at_us, each.paused_until, each.idle_at) for key, each in states.items()
        ]
        connection.execute(_STORE, list(zip(*sorted(rows), strict=True)))

    def give_back(self, connection: Connection, starts: Sequence[rate_table.UnusedStart], now: int) -> None:
        connection.execute(_AWAIT_KEYS, ([start.key for start in starts],))
        self._snapshots.discard_keys()
        rate_table.undo_starts(self, connection, starts, now)
        self._snapshots.discard_keys()

    def pause(self, connection: Connection, durations: Mapping[str, int], now: int, prefix: str) -> None:
        """See `RateTable.pause`. It waits for the claims that have locked these keys."""
        connection.execute(_AWAIT_KEYS, (list(durations),))
        self._snapshots.discard_keys()
        rate_table.store_pauses(self, connection, durations, now, prefix)

    def resume(self, connection: Connection, keys: Collection[str], now: int) -> int:
        connection.execute(_AWAIT_KEYS, (list(keys),))
        self._snapshots.discard_keys()
        return rate_table.end_pauses(self, connection, keys, now)

    def hold_pauses(self, connection: Connection, keys: Collection[str]) -> Collection[str]:
        return {key for (key,) in connection.execute(_HOLD_PAUSES, (list(keys),))}

    def forget(self, connection: Connection, keys: Collection[str]) -> None:
        connection.execute(_FORGET, (list(keys), lines.resting(keys)))

    def prune(self, connection: Connection, now: int, most: int) -> int:
        return int(connection.execute(_PRUNE, (now, most)).fetchone()[0])

    def next_wake(self, connection: Connection, queue: str, now: int) -> int | None:
        timers = self._snapshots.read(connection).queues[queue].timers
        if timers is not None and timers.first_wake > now:
            return timers.first_wake
        if woken := self._snapshots.woken_at(connection, queue, now):
            return woken.next_wake
        wake: int | None = connection.execute(_NEXT_WAKE, (queue, now)).fetchone()[0]
        return wake

    def set_timers(self, connection: Connection, wakes: Mapping[str, int], now: int) -> None:
        connection.execute(_SET_TIMERS, (list(wakes), list(wakes.values()), now))
        self._timed_under = self._timed_under or self._snapshots.numbers
        self._snapshots.discard()

    def wake_joint(self, connection: Connection) -> None:
        connection.execute(_WAKE_JOINT)

    def wake_all(self, connection: Connection) -> None:
        """See `RateTable.wake_all`. It misses the timers of claims that are not committed; see `follow_terms`."""
        connection.execute(_WAKE_ALL)
        self._snapshots.discard()

    def follow_terms(self, connection: Connection) -> None:
        """Let all timers run out if the terms have changed since this connection has set some."""
        before, after = self._timed_under, self._snapshots.numbers
        if before and (before.declared, before.rates, before.held) != (after.declared, after.rates, after.held):
            self.wake_all(connection)
            self._snapshots.read(connection)
            self._timed_under = None
