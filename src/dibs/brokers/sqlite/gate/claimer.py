"""A consumer's claims from one queue at a time, in which parked and plain jobs take turns."""

from __future__ import annotations

import functools
import sqlite3
from collections import defaultdict

from dibs.brokers.gate import Turns
from dibs.brokers.sqlite import claims
from dibs.brokers.sqlite.gate import choosing
from dibs.model.message import Delivery, now_ms


class Claimer:
    """Used by one thread. The caller begins and ends the transactions."""

    def __init__(self, connection: sqlite3.Connection, prefix: str) -> None:
        self._connection = connection
        self._prefix = prefix
        self._turns = defaultdict[str, Turns](Turns)
        #: The queues whose parked jobs are worth a write transaction, each with whether it may have plain jobs too.
        self.promising: dict[str, bool] = {}
        #: The queues whose last claim got all the parked jobs that it wanted.
        self._flowing: set[str] = set()
        #: The last claim left work undone, so the next one must follow at once.
        self.has_more = False

    def look(self, glances: list[claims.Glance], now: int) -> list[int]:
        """Find the promising queues by reading. Return the future times at which a parked job is due or expires."""
        self.promising, self.has_more, times = {}, False, []
        for queue, has_ready, due, has_parked in glances:
            if not has_parked:
                continue
            time = choosing.next_time(self._connection, queue)
            if is_time := time is not None and time <= now:
                self.has_more = True  # the time after this one is still unknown
            elif time is not None:
                times.append(time)
            if is_time or queue in self._flowing or choosing.has_candidates(self._connection, queue, self._prefix):
                self.promising[queue] = bool(has_ready) or (due is not None and due <= now)
        return times

    def claim(self, queue: str, receipt: int, limit: int) -> list[Delivery]:
        """Take at most `limit` jobs."""
        if queue not in self.promising:
            self._turns.pop(queue, None)
            return self._claim_plain(queue, receipt, limit)
        parked = functools.partial(self._claim_parked, queue, receipt)
        if limit > 1 and not self.promising[queue]:
            return parked(limit)
        return self._turns[queue].take(limit, parked, functools.partial(self._claim_plain, queue, receipt))

    def _claim_plain(self, queue: str, receipt: int, limit: int) -> list[Delivery]:
        name = queue.removeprefix(self._prefix)
        taken = claims.claim(self._connection, queue, name=name, receipt=receipt, limit=limit)
        plain = claims.park_strays(self._connection, taken)
        self.has_more |= len(plain) < len(taken)
        return plain

    def _claim_parked(self, queue: str, receipt: int, limit: int) -> list[Delivery]:
        name, now = queue.removeprefix(self._prefix), now_ms()
        seqs, is_cut = choosing.choose(self._connection, queue, self._prefix, limit=limit, now=now)
        self.has_more |= is_cut
        if len(seqs) == limit:
            self._flowing.add(queue)
        else:
            self._flowing.discard(queue)
        return claims.hold_parked(self._connection, seqs, name=name, receipt=receipt, now=now) if seqs else []
