"""Searches the ledger stream for jobs that an interrupted move has already stored."""

from __future__ import annotations

from collections.abc import Sequence

from dibs.brokers.move_contract import MoveItem, began
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.reader import Batch, StreamReader
from dibs.model.message import now_ms

#: Seconds by which the clocks of server and movers may differ.
_SKEW = 600.0


class MoveReceipts:
    """The ledger's evidence for jobs whose move is in doubt."""

    def __init__(self, pieces: Sequence[MoveItem]) -> None:
        self._wanted = {piece.id: piece for piece in pieces if piece.mark}
        self._marks = {piece.mark for piece in self._wanted.values()}
        self._begun: set[int] = set()
        #: The ids of the jobs that arrived.
        self.found: set[str] = set()

    async def search(self, connection: Connection, name: str) -> None:
        """Read the stream from the start of the earliest move. Raises as `StreamReader.open` does."""
        if not self._marks:
            return
        age = max(0.0, now_ms() / 1000 - began(min(self._marks))) + _SKEW
        reader = await StreamReader.open(connection, name, start=f"{age:.0f}s", on_batch=self._read)
        await reader.reach(await reader.end())
        await reader.close()

    def _read(self, batch: Batch) -> None:
        for _, body in batch:
            for entry in entries.decode(body):
                match entry:
                    case entries.Moved(ids, mark) if mark in self._marks:
                        self._begun.add(mark)
                        self.found |= {each for each in ids if self._has(each, mark)}
                    case entries.Ended(id=job) if job in self._wanted:
                        # The job ran after the move. A late entry of an earlier run has a lower attempt.
                        piece = self._wanted[job]
                        if piece.mark in self._begun and entry.attempt >= piece.message.attempt:
                            self.found.add(job)
                    case _:
                        pass

    def _has(self, job: str, mark: int) -> bool:
        return job in self._wanted and self._wanted[job].mark == mark
