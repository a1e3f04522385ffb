"""The terms of the limits: those that workers declare, and those set by hand.

`dibs_limits` has the numbers of running jobs, which version 0.2.0 reads too. `dibs_terms` has the rest.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.model.keys import Declared, Keys, RateOverride, Terms, latest_terms, running_of

#: In place of a worker's id. The highest id counts, and workers' ids grow for 8 million starts.
BY_HAND = 2**63 - 1
_IS_VALID = f"(declared_by = {BY_HAND} OR declared_by IN (SELECT id FROM dibs_workers))"  # noqa: S608 -- of constants

#: The values of `Numbers.has_pauses` and `has_covers`. Served by dibs_rates_paused and a primary key.
HAS_PAUSES = "(SELECT max(paused_until) FROM dibs_rates WHERE paused_until > 0) IS NOT NULL"
HAS_COVERS = "(SELECT max(job) FROM dibs_covers) IS NOT NULL"
# Served by the primary keys. A worker's terms follow its number, and replace it. Of equal declarations, only the
# newest is returned. The rows without a name are the two flags, and the others without a worker are holds.
READ = f"""
SELECT max(declared_by), name, running, '' FROM dibs_limits WHERE namespace = ?1 AND {_IS_VALID}
    GROUP BY name, running, declared_by = {BY_HAND}
UNION ALL SELECT max(declared_by), name, 0, terms FROM dibs_terms WHERE namespace = ?1 AND {_IS_VALID}
    GROUP BY name, terms
UNION ALL SELECT 0, name, 0, '' FROM dibs_holds WHERE namespace = ?1 AND worker IN (SELECT id FROM dibs_workers)
UNION ALL SELECT 0, '', 0, '' WHERE {HAS_PAUSES}
UNION ALL SELECT 0, '', 1, '' WHERE {HAS_COVERS}
ORDER BY 1, 4
"""  # noqa: S608
_SET = """
INSERT INTO dibs_limits (namespace, declared_by, name, running) VALUES (?, ?, ?, ?)
ON CONFLICT (namespace, declared_by, name) DO UPDATE SET running = excluded.running
"""
_SET_TERMS = """
INSERT INTO dibs_terms (namespace, declared_by, name, terms) VALUES (?, ?, ?, ?)
ON CONFLICT (namespace, declared_by, name) DO UPDATE SET terms = excluded.terms
"""
_RESET = "DELETE FROM dibs_limits WHERE namespace = ? AND declared_by = ? AND name = ?"
_RESET_TERMS = "DELETE FROM dibs_terms WHERE namespace = ? AND declared_by = ? AND name = ?"
_PRUNE = f"DELETE FROM dibs_limits WHERE NOT {_IS_VALID}"  # noqa: S608
_PRUNE_TERMS = f"DELETE FROM dibs_terms WHERE NOT {_IS_VALID}"  # noqa: S608


class Numbers(msgspec.Struct):
    """The limits of one namespace, by name."""

    declared: dict[str, Declared] = {}
    #: The numbers and the rates that were set by hand.
    overrides: dict[str, int] = {}
    rates: dict[str, RateOverride] = {}
    #: The limits that have more than a number.
    with_terms: set[str] = set()
    #: A key of any limit may be paused. Otherwise only the keys with a rate have a rate state.
    has_pauses: bool = False
    #: A pending job may hold a key.
    has_covers: bool = False
    #: The ordered limits that start no job, because their waiting jobs are being reconciled. Also `debounce_hold`.
    held: set[str] = set()

    def terms(self, keys: Keys) -> Terms:
        """Return the terms that count for a limited job."""
        return keys.terms(self.declared, self.overrides, self.rates)

    def ordered(self) -> set[str]:
        """Return the limits that are declared as ordered."""
        return {name for name, terms in self.declared.items() if isinstance(terms, Terms) and terms.is_ordered}


def debounce_hold(debounce_ms: int) -> str:
    """Return the name that holds the jobs with this debounce. A claim knows a job's keys, but not its task."""
    return f"debounce={debounce_ms}"


def read(connection: Connection, prefix: str) -> Numbers:
    """Return what counts now."""
    return to_numbers(connection.execute(READ, (prefix,)))


def to_numbers(rows: Iterable[tuple[int, str, int, str]]) -> Numbers:
    """Return what counts according to the rows of `READ`."""
    found = Numbers()
    declared: list[tuple[str, Declared]] = []
    for worker, name, running, terms in rows:
        if terms:
            found.with_terms.add(name)
        if not name and running:
            found.has_covers = True
        elif not name:
            found.has_pauses = True
        elif not worker:
            found.held.add(name)
        elif worker != BY_HAND:
            declared.append((name, _decode(terms) if terms else running))
        elif terms:
            found.rates[name] = _decode_rate(terms)
        else:
            found.overrides[name] = running
    found.declared = latest_terms(declared)
    return found


def declare(connection: Connection, prefix: str, worker: int, limits: Mapping[str, Declared]) -> None:
    """Store a worker's terms, and delete those of workers that are gone."""
    connection.execute(_PRUNE)
    connection.execute(_PRUNE_TERMS)
    connection.executemany(_SET, [(prefix, worker, name, running_of(terms)) for name, terms in limits.items()])
    connection.executemany(_RESET_TERMS, [(prefix, worker, name) for name in limits])
    if more := {name: msgspec.json.encode(terms) for name, terms in limits.items() if isinstance(terms, Terms)}:
        connection.executemany(_SET_TERMS, [(prefix, worker, name, terms.decode()) for name, terms in more.items()])


def override(connection: Connection, prefix: str, name: str, running: int | None) -> None:
    """Set a number by hand; None resets it."""
    if running is None:
        connection.execute(_RESET, (prefix, BY_HAND, name))
    else:
        connection.execute(_SET, (prefix, BY_HAND, name, running))


def override_rate(connection: Connection, prefix: str, name: str, rate: float | None, per: int | None) -> None:
    """Set a rate by hand; None resets it."""
    if rate is None:
        connection.execute(_RESET_TERMS, (prefix, BY_HAND, name))
    else:
        connection.execute(_SET_TERMS, (prefix, BY_HAND, name, _encode_rate(rate, per)))


def _encode_rate(rate: float, per: int | None) -> str:
    # Version 0.3.0 passes the whole text to float(), which reads the period as decimals too small to change the rate.
    return repr(rate) if per is None else f"{rate:.30f}_{per}"


def _decode_rate(text: str) -> RateOverride:
    starts, _, per = text.partition("_")
    return RateOverride(float(starts), int(per) if per else None)


@functools.lru_cache(1024)
def _decode(terms: str) -> Terms:
    return msgspec.json.decode(terms, type=Terms)
