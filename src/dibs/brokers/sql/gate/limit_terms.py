"""The table `dibs_limits`: the terms that workers declare, and those set by hand."""

import functools
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import astuple

from dibs.brokers.tables.connection import Connection
from dibs.model.keys import Declared, Keys, RateOverride, Terms, latest_terms, running_of

#: In place of a worker's id. The highest id counts, and workers' ids grow for 8 million starts.
BY_HAND = 2**63 - 1
_IS_VALID = f"(declared_by = {BY_HAND} OR declared_by IN (SELECT id FROM dibs_workers))"  # noqa: S608 -- of constants

#: The values of `Numbers.has_pauses` and `has_covers`. Served by dibs_rates_paused and a primary key.
HAS_PAUSES = "(SELECT max(paused_until) FROM dibs_rates WHERE paused_until > 0) IS NOT NULL"
HAS_COVERS = "(SELECT max(job) FROM dibs_covers) IS NOT NULL"
# Served by the primary keys. Of equal declarations, only the newest is returned. The rows without a name are the two
# flags, and the others without a worker are holds.
READ = f"""
SELECT max(declared_by), name, running, terms FROM dibs_limits WHERE namespace = ?1 AND {_IS_VALID}
    GROUP BY name, running, terms, declared_by = {BY_HAND}
UNION ALL SELECT 0, name, 0, NULL FROM dibs_holds WHERE namespace = ?1 AND worker IN (SELECT id FROM dibs_workers)
UNION ALL SELECT 0, '', 0, NULL WHERE {HAS_PAUSES}
UNION ALL SELECT 0, '', 1, NULL WHERE {HAS_COVERS}
ORDER BY 1
"""  # noqa: S608
_SET = """
INSERT INTO dibs_limits (namespace, declared_by, name, running, terms) VALUES (?, ?, ?, ?, ?)
ON CONFLICT (namespace, declared_by, name) DO UPDATE SET """
_RUNNING, _TERMS = "running = excluded.running", "terms = excluded.terms"
_PRUNE = f"DELETE FROM dibs_limits WHERE NOT {_IS_VALID} OR running IS NULL AND terms IS NULL"  # noqa: S608


class _RateByHand(msgspec.Struct, omit_defaults=True):
    rate: float
    per: int | None = None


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


def to_numbers(rows: Iterable[tuple[int, str, int | None, str | None]]) -> Numbers:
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
            declared.append((name, _decode(terms) if terms else running or 0))
        else:
            if terms:
                found.rates[name] = RateOverride(*astuple(msgspec.json.decode(terms, type=_RateByHand)))
            if running is not None:
                found.overrides[name] = running
    found.declared = latest_terms(declared)
    return found


def declare(connection: Connection, prefix: str, worker: int, limits: Mapping[str, Declared]) -> None:
    """Store a worker's terms, and delete those of workers that are gone and those that were reset."""
    connection.execute(_PRUNE)
    rows = [
        (prefix, worker, name, running_of(terms), _encode(terms) if isinstance(terms, Terms) else None)
        for name, terms in limits.items()
    ]
    connection.executemany(f"{_SET}{_RUNNING}, {_TERMS}", rows)


def override(connection: Connection, prefix: str, name: str, running: int | None) -> None:
    """Set a number by hand; None resets it."""
    connection.execute(_SET + _RUNNING, (prefix, BY_HAND, name, running, None))


def override_rate(connection: Connection, prefix: str, name: str, rate: float | None, per: int | None) -> None:
    """Set a rate by hand; None resets it."""
    terms = None if rate is None else _encode(_RateByHand(rate, per))
    connection.execute(_SET + _TERMS, (prefix, BY_HAND, name, None, terms))


def _encode(terms: Terms | _RateByHand) -> str:
    return msgspec.json.encode(terms).decode()


@functools.lru_cache(1024)
def _decode(terms: str) -> Terms:
    return msgspec.json.decode(terms, type=Terms)
