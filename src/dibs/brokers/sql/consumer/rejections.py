"""Keeps one outcome that the database rejects from blocking all others.

A batch that was rejected twice is halved until the rejected outcomes stand alone. Each of those is replaced with a
death that names the error, but only if it is the cause: the database has accepted a rehearsal of the death, and then
rejected the outcome again. Any other error, such as an outage, a lock or a missing right, never buries a job.
"""

import copy
from collections import Counter
from collections.abc import Callable

from dibs.brokers.faults import Faults, Rejected
from dibs.brokers.sql.split_batch import Settled
from dibs.brokers.sql.workers import Receipt
from dibs.model.deaths import with_follow_ups
from dibs.model.message import Delivery
from dibs.outcome import Dead, Outcome, Released, Run, clip_error

#: The rejections after which an outcome's next one may bury its job.
_MOST_REJECTIONS = 2

#: Stores outcomes in one transaction, and returns the lost deliveries.
_Write = Callable[[Settled], list[Delivery]]
#: Raises what a write would raise, and stores nothing.
_Rehearse = Callable[[Settled], None]


class Rejections:
    """Belongs to one worker, which passes a failed batch again. It outlives a connection, so it must keep none."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._counts: Counter[Receipt] = Counter()
        #: The part of a failed batch that is settled, and the lost deliveries among it.
        self._settled: set[Receipt] = set()
        self._lost: list[Delivery] = []

    def settle(self, write: _Write, rehearse: _Rehearse, outcomes: Settled) -> list[Delivery]:
        """Store the outcomes with `write`, and return the lost deliveries."""
        if not self._counts:
            try:
                return write(outcomes)
            except Rejected:
                self._counts.update(delivery.receipt for delivery, _ in outcomes)
                raise
        left = [each for each in outcomes if each[0].receipt not in self._settled]
        error = self._store(write, rehearse, left)
        if error is not None:
            self._counts.update(delivery.receipt for delivery, _ in left)
            raise error
        lost = self._lost
        self._counts, self._settled, self._lost = Counter(), set(), []
        return lost

    def _store(self, write: _Write, rehearse: _Rehearse, outcomes: Settled) -> Rejected | None:
        """Store as many outcomes as possible, and return the rejection of the others."""
        error = self._try(write, outcomes)
        if error is None or all(self._counts[delivery.receipt] < _MOST_REJECTIONS for delivery, _ in outcomes):
            return error
        if len(outcomes) > 1:
            half = len(outcomes) // 2
            first = self._store(write, rehearse, outcomes[:half])
            second = self._store(write, rehearse, outcomes[half:])
            return first or second
        fault = self._faults.lasting()
        has_lasted = fault is not None and fault.calls_for_restart
        return self._bury(write, rehearse, *outcomes[0], error) if has_lasted or not error.may_pass else error

    def _bury(
        self, write: _Write, rehearse: _Rehearse, delivery: Delivery, outcome: Outcome, error: Rejected
    ) -> Rejected | None:
        dead = with_follow_ups(_death(outcome, error), delivery.message, self._faults.on_dead)
        try:
            rehearse([(delivery, dead)])
        except Rejected:
            return error
        if self._try(write, [(delivery, outcome)]) is None:
            return None
        if self._try(write, [(delivery, dead)]) is not None:
            return error
        if delivery not in self._lost:
            self._faults.buried.append((delivery, dead))
        return None

    def _try(self, write: _Write, outcomes: Settled) -> Rejected | None:
        try:
            self._lost += write(outcomes)
        except Rejected as error:
            return copy.copy(error)  # its traceback may keep a cursor open, and with it an old snapshot
        self._settled.update(delivery.receipt for delivery, _ in outcomes)
        return None


def _death(outcome: Outcome, error: Rejected) -> Dead:
    """Return a death without any part of the outcome that could be rejected again."""
    run = (
        None if isinstance(outcome, Released) or outcome.run is None else Run(outcome.run.started, outcome.run.ended)
    )
    return Dead("failed", clip_error(f"The job's outcome could not be stored. {error}"), run=run)
