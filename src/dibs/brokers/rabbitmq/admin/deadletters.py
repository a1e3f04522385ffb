"""The dead letters of a queue: looked at, put back, deleted. They lie in a queue of the server like any other."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial

from dibs.brokers.rabbitmq.admin.browser import Receipt
from dibs.brokers.rabbitmq.admin.deadscan import Walk
from dibs.brokers.rabbitmq.ledger.control import Orders
from dibs.brokers.rabbitmq.ledger.entries import Dropped, Entry, Replayed
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.batch import flight_of
from dibs.brokers.rabbitmq.queues.producer import Producer
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.message import Message, now_ms
from dibs.model.selection import Selection
from dibs.outcome import DeadLetter


class DeadLetters:
    """Those of one queue."""

    def __init__(
        self,
        walk: Callable[..., Walk],
        names: Names,
        producer: Callable[[], Producer],
        record: Callable[[Entry], None],
        orders: Orders | None,
        timeout: float,
    ) -> None:
        """Look at nothing yet.

        Args:
            walk: begins a walk along them; `deletes=` says what for.
            names: of the namespace.
            producer: puts back what is replayed.
            record: tells the ledger.
            orders: what was cancelled; None: there is no ledger to tell.
            timeout: seconds that handing a batch over may take.
        """
        self._walk = walk
        self._names = names
        self._producer = producer
        self._record = record
        self._orders = orders
        self._timeout = timeout

    def each(self, selection: Selection, *, after: str | None) -> Generator[DeadLetter]:
        """Yield those that are meant, from behind `after`; from the oldest if that is not there any more.

        An id may be there twice (see `replay`). Behind `after` an id that stands before it is left out, or going
        on page by page could turn in a circle.
        """
        passed: set[str] = set()
        with self._walk(deletes=False) as walk:
            for batch in walk.batches():
                for _, received in batch:
                    job_id = received.message.id
                    if after is not None and after not in passed:
                        passed.add(job_id)
                    elif job_id not in passed and selection.fits(received.letter):
                        yield received.letter
        if after is not None and after not in passed:
            yield from self.each(selection, after=None)

    def replay(self, selection: Selection) -> int:
        """Publish those that are meant to their queue, batch by batch, and delete each batch behind its confirm.

        A crash in between leaves some both ready and dead; none is lost.
        """
        replayed: set[str] = set()  # a job that dies again at once is met again, and stays
        with self._walk(deletes=True) as walk:
            for batch in walk.batches():
                chosen: dict[str, tuple[Receipt, wire.Received]] = {}
                for hold, received in batch:
                    if received.message.id not in replayed and selection.fits(received.letter):
                        chosen.setdefault(received.message.id, (hold, received))
                if chosen:
                    at = now_ms()  # from then on they wait, and what ends belongs to their new life
                    messages = [wire.without_history(received.message, at) for _, received in chosen.values()]
                    self._revoke(messages)
                    self._producer().hand_over(flight_of(messages, self._names), self._timeout)
                    for queue, ids in _by_queue(received for _, received in chosen.values()):
                        self._record(Replayed(ids, queue, at))
                    walk.delete([hold for hold, _ in chosen.values()])
                    replayed.update(chosen)
        return len(replayed)

    def _revoke(self, messages: Sequence[Message]) -> None:
        if self._orders is not None:
            revoke = partial(self._orders.revoke, messages=messages)
            self._producer().link.run(revoke, self._timeout, "looking whether somebody wanted them cancelled")

    def drop(self, selection: Selection) -> int:
        """Delete those that are meant."""
        count = 0
        with self._walk(deletes=True) as walk:
            for batch in walk.batches():
                chosen = [(hold, received) for hold, received in batch if selection.fits(received.letter)]
                walk.delete([hold for hold, _ in chosen])
                for queue, ids in _by_queue(received for _, received in chosen):
                    self._record(Dropped(ids, queue, now_ms()))
                count += len(chosen)
        return count


def _by_queue(letters: Iterable[wire.Received]) -> Iterable[tuple[str, list[str]]]:
    """Return ids by their queues: those that a delay could not bring to theirs lie together."""
    found: dict[str, list[str]] = {}
    for received in letters:
        found.setdefault(received.message.queue, []).append(received.message.id)
    return found.items()
