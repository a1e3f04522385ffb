"""Deletes finished jobs whose `keep` has passed, finished flows and pictures, and idle rate states, in steps.

The same check finds what is left of large cancels.
"""

import math
import time

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.flows.cancel_backlog import ANY_FLOW
from dibs.brokers.sql.flows.canceller import Canceller
from dibs.brokers.sql.gate.rate_table import UNUSED_TIMERS
from dibs.brokers.sql.rows import FLOW_KEEP
from dibs.brokers.sql.transitions import Transaction

#: The jobs that one transaction deletes, which takes a few ms, and the seconds between two.
_AT_ONCE, _EVERY = 500, 1.0
#: After a large batch of outcomes, a transaction deletes up to this many times as many jobs.
_MOST_TIMES = 8
#: An idle worker with more to delete rests this many times as long as the last transaction took.
_REST = 4

# Served by dibs_flows_over, dibs_rates_idle, dibs_timers_wake and dibs_pictures_due.
ANY_PICTURE = "(SELECT 1 FROM dibs_pictures WHERE due <= ?2 ORDER BY due LIMIT 1)"
LEFTOVERS = f"""
SELECT (SELECT 1 FROM dibs_flows WHERE unfinished = 0 AND stalled = 0 AND changed <= ? ORDER BY changed LIMIT 1),
       coalesce((SELECT 1 FROM dibs_rates WHERE idle_at <= ? ORDER BY idle_at LIMIT 1),
                (SELECT 1 FROM {UNUSED_TIMERS} LIMIT 1)),
       {ANY_FLOW}, {ANY_PICTURE}
"""  # noqa: S608 -- of constants


class Pruner:
    """Deletes a batch each second, and two jobs for each one that its worker settles. An idle worker catches up."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._next_pruning = 0.0
        self._canceller: Canceller | None = None
        #: The last transaction left jobs to delete.
        self._is_behind = False
        #: The jobs that were settled since then.
        self.settled = 0

    def timeout(self) -> float:
        """Return the seconds until an idle worker should call `prune`."""
        return max(0.0, self._next_pruning - time.monotonic()) if self._is_behind else math.inf

    def prune(self, *, is_idle: bool) -> None:
        """Delete one batch if it is time."""
        now = time.monotonic()
        if now < self._next_pruning and not (self._is_behind and self.settled * 2 >= _AT_ONCE):
            return
        self._next_pruning = now + _EVERY
        owed = min(2 * self.settled, _MOST_TIMES * _AT_ONCE) if self._is_behind else 0
        self.settled = 0
        session = self._session
        with session.read():
            has_jobs, has_flows, has_rate_states, cancelled_flow, has_pictures = self._find_leftovers()
        self._is_behind = has_jobs and session.deleting(self._delete, max(_AT_ONCE, owed))
        self._is_behind |= bool(has_flows) and session.deleting(self._delete_steps, _AT_ONCE)
        self._is_behind |= bool(has_pictures) and session.deleting(self._delete_pictures, _AT_ONCE)
        self._is_behind |= bool(has_rate_states) and session.deleting(self._delete_rate_states, _AT_ONCE)
        if self._is_behind and is_idle:
            self._next_pruning = now + (1 + _REST) * (time.monotonic() - now)
        if cancelled_flow is not None:
            self._canceller = self._canceller or Canceller(cancelled_flow, is_caller=False)
        if self._canceller is not None and self._canceller.step(session):
            self.hurry()
        else:
            self._canceller = None

    def plan(self, moment: float) -> None:
        """Set the monotonic time of the next `prune`."""
        self._next_pruning = moment

    def hurry(self) -> None:
        """Make the next `prune` due at once, because a cancel has a backlog."""
        self._next_pruning, self._is_behind = 0.0, True

    def _find_leftovers(self) -> tuple[bool, int | None, int | None, str | None, int | None]:
        """Run both queries in one round trip. After an error, `read` can drop a cursor only from an ended call."""
        session = self._session
        left = session.connection.execute(LEFTOVERS, (self._flows_before(), session.jobs.now()))
        has_jobs = session.jobs.has_forgettable(session.connection)
        leftovers: tuple[int | None, int | None, str | None, int | None] = left.fetchall()[0]
        return has_jobs, *leftovers

    def _delete(self, most: int) -> bool:
        with self._session.write(size=most * 256):
            return Transaction(self._session.connection, self._session.jobs).prune(most) == most

    def _delete_steps(self, most: int) -> bool:
        with self._session.write(size=most * 256):
            changing = Transaction(self._session.connection, self._session.jobs)
            return changing.prune_flows(self._flows_before(), most) == most

    def _delete_pictures(self, most: int) -> bool:
        with self._session.write(size=most * 256):
            return Transaction(self._session.connection, self._session.jobs).prune_pictures(most)

    def _delete_rate_states(self, most: int) -> bool:
        with self._session.write(size=most * 256):
            return Transaction(self._session.connection, self._session.jobs).prune_rate_states(most) == most

    def _flows_before(self) -> int:
        return self._session.jobs.now() - round(FLOW_KEEP * 1000)
