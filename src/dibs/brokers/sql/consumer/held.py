"""The deliveries that a consumer or its caller holds, by receipt. The jobs of a group stay columns. No I/O."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from typing import Any

from dibs.brokers.batches import DoneGroup, Group, parts_of
from dibs.brokers.sql.split_batch import Settled
from dibs.brokers.sql.workers import Receipt
from dibs.model.message import Delivery


class Held(Mapping[Receipt, Delivery]):
    """Used by one thread at a time."""

    def __init__(self) -> None:
        self._ungrouped: dict[Receipt, Delivery] = {}
        #: The group of each other job, by claim and then by `seq`.
        self._claims: dict[int, dict[int, Group]] = {}

    def __len__(self) -> int:
        return len(self._ungrouped) + sum(map(len, self._claims.values()))

    def __iter__(self) -> Iterator[Receipt]:
        yield from self._ungrouped
        for claim, groups in self._claims.items():
            yield from zip(groups, repeat(claim))

    def __contains__(self, receipt: Any) -> bool:
        return receipt in self._ungrouped or receipt[0] in self._claims.get(receipt[1], ())

    def __getitem__(self, receipt: Receipt) -> Delivery:
        if receipt in self._ungrouped:
            return self._ungrouped[receipt]
        seq, claim = receipt
        group = self._claims[claim][seq]
        return group[bisect_left(group.seqs, seq)]

    def add(self, deliveries: Sequence[Delivery]) -> None:
        """Hold these too."""
        for part in parts_of(deliveries):
            if type(part) is Group:
                self._claims.setdefault(part.claim, {}).update(dict.fromkeys(part.seqs, part))
            else:
                for delivery in part:
                    self._ungrouped[delivery.receipt] = delivery

    def settle(self, outcomes: Settled) -> None:
        """Stop holding the deliveries of these outcomes."""
        for part in parts_of(outcomes):
            if type(part) is DoneGroup:
                self._remove_from(part.jobs.claim, part.jobs.seqs)
            else:
                for delivery, _ in part:
                    if self._ungrouped.pop(delivery.receipt, None) is None:
                        self.remove([delivery.receipt])

    def remove(self, receipts: Iterable[Receipt]) -> None:
        """Stop holding those of these deliveries that it holds."""
        for receipt in receipts:
            self._ungrouped.pop(receipt, None)
            self._remove_from(receipt[1], [receipt[0]])

    def _remove_from(self, claim: int, seqs: Iterable[int]) -> None:
        if groups := self._claims.get(claim):
            deque(map(groups.pop, seqs, repeat(None)), maxlen=0)
            if not groups:
                del self._claims[claim]
