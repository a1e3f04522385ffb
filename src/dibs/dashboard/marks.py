"""Small facts that all processes of a dashboard share: that a session has ended, or that a form was sent.

A mark is written once, and the first value stays. The broker keeps it beside the audit, which does not show it. If
the broker keeps no ledger or refuses the write, only this process knows the mark.
"""

import threading
from contextlib import suppress
from typing import NamedTuple

from dibs.dashboard.source import DataSource
from dibs.errors import AccessRefused, BrokerError, BrokerUnavailable, LedgerUnavailable
from dibs.ledger.audit import MARK, AuditRecord
from dibs.process.deadlines import within

#: The most marks that a process remembers itself.
_MOST = 10_000
#: Seconds that `put` waits for the broker.
_TIMEOUT = 5.0


class Mark(NamedTuple):
    """The key of a mark."""

    #: When its session or form was made, in ms since 1970. The broker deletes old marks by this time.
    at: int
    name: str


class Marks:
    """The marks of one kind. Thread-safe. `put`, `get` and `claim` wait for the broker."""

    def __init__(self, source: DataSource) -> None:
        self._source = source
        self._lock = threading.Lock()
        self._own: dict[Mark, str] = {}

    def is_known(self, mark: Mark) -> bool:
        """Tell whether this process has written a mark."""
        return mark in self._own

    def remember(self, mark: Mark, value: str) -> str:
        """Write a mark in this process only, and return its value."""
        with self._lock:
            if mark not in self._own and len(self._own) >= _MOST:
                del self._own[next(iter(self._own))]
            return self._own.setdefault(mark, value)

    def put(self, mark: Mark, value: str) -> bool:
        """Write a mark, and tell whether other processes can see it."""
        with suppress(BrokerError):
            within(_TIMEOUT, lambda: self._store(mark, self.remember(mark, value)))
            return self._read(mark) is not None
        return False

    def get(self, mark: Mark) -> str | None:
        """Return a mark's value, or None if there is none. Raises `BrokerError` if that is unknown."""
        return self._own.get(mark) or self._read(mark)

    def claim(self, mark: Mark, value: str, *, is_shared: bool = True) -> str:
        """Write a mark, and return the value that came first. Raises `BrokerError` if that is unknown.

        Without `is_shared`, the broker is only read.
        """
        if (first := self._read(mark)) is not None:
            return first
        own = self.remember(mark, value)
        if not is_shared:
            return own
        try:
            self._store(mark, own)
        except BrokerUnavailable:
            raise
        except BrokerError:  # an operator must be able to delete jobs from a broker that is full
            pass
        return self._read(mark) or own

    def _store(self, mark: Mark, value: str) -> None:
        self._source.broker.record_action(AuditRecord(at=mark.at, action=MARK, details=value, _id=mark.name))

    def _read(self, mark: Mark) -> str | None:
        with suppress(LedgerUnavailable, AccessRefused):
            return self._source.ledger.mark(*mark)
        return None
