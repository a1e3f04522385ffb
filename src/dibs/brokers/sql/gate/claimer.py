"""A consumer's claims of parked jobs, which take turns with its claims of plain jobs."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from dibs.brokers.gate import Turns
from dibs.brokers.sql.gate import choosing
from dibs.brokers.sql.job_table import QueueHead
from dibs.brokers.sql.transitions import Transaction
from dibs.brokers.tables.connection import Connection
from dibs.model.keys import mark_undeclared
from dibs.model.message import Delivery, now_ms

#: How long an idle worker of another queue has to claim a key that was freed here.
_YIELD_MS = 50


class Claimer:
    """Used by one thread. The caller begins and ends the transactions."""

    def __init__(self, connection: Connection, prefix: str) -> None:
        self._connection = connection
        self._prefix = prefix
        self._turns = Turns()
        #: The queues with parked jobs, if a write transaction is worthwhile.
        self.queues: list[str] = []
        #: The last claim got all the parked jobs that it wanted.
        self._is_flowing = False
        #: The last claim left work undone, so the next one must follow at once.
        self.has_more = False
        #: See `yield_to`. Each queue has the time at which it was named.
        self._rivals: dict[str, int] = {}

    def yield_to(self, queues: Iterable[str]) -> None:
        """Leave keys to better jobs of these other queues for a moment. Otherwise the last holder always wins."""
        self._rivals |= dict.fromkeys(queues, now_ms())

    def look(self, heads: list[QueueHead], now: int) -> list[int]:
        """Set `queues` by reading, and return the future times at which to look again."""
        self.queues, self.has_more = [head.queue for head in heads if head.has_parked], False
        if not self.queues:
            return []
        self._rivals = {queue: since for queue, since in self._rivals.items() if since <= now < since + _YIELD_MS}
        times = [time for queue in self.queues for time in choosing.next_times(self._connection, queue)]
        self.has_more = any(time <= now for time in times)  # the time after that one is still unknown
        if not (
            self.has_more or self._is_flowing or choosing.has_candidates(self._connection, self.queues, self._prefix)
        ):
            self.queues = []
        return [time for time in times if time > now] + [since + _YIELD_MS for since in self._rivals.values()]

    def claim(
        self, changing: Transaction, limit: int, receipt: int, claim_plain: Callable[[int], list[Delivery]] | None
    ) -> list[Delivery]:
        """Take at most `limit` jobs. `claim_plain` is None if no plain job is ready."""
        if claim_plain is None:
            return self._claim_parked(changing, limit, receipt)
        if not self.queues:
            self._turns.is_gated_next = True
            return self._without_strays(changing, claim_plain(limit))
        return self._turns.take(
            limit,
            lambda room: self._claim_parked(changing, room, receipt),
            lambda room: self._without_strays(changing, claim_plain(room)),
        )

    def _without_strays(self, changing: Transaction, taken: list[Delivery]) -> list[Delivery]:
        plain = changing.park_strays(taken)
        self.has_more |= len(plain) < len(taken)
        return plain

    def _claim_parked(self, changing: Transaction, limit: int, receipt: int) -> list[Delivery]:
        now = now_ms()
        choice = choosing.choose(
            self._connection, self.queues, self._prefix, rivals=self._rivals, limit=limit, now=now
        )
        got = []
        for queue, seqs in choice.seqs.items():
            got += changing.claim_parked(seqs, queue, receipt, now)
        self.has_more |= choice.is_cut
        self._is_flowing = len(got) == limit
        return [replace(each, message=mark_undeclared(each.message, choice.declared)) for each in got]
