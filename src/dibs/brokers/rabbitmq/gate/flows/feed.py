"""Hands out the records of the log in slices, so that a large flow does not hold up the messages behind it.

Records may be applied in any order. Only the fan-outs of one flow keep theirs, because the first of two runs counts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import islice

from dibs.brokers.flows.records import Record


class Feed:
    """The records that were read and not applied. The caller takes a slice from each line in turn."""

    def __init__(self) -> None:
        #: The rest of the last message.
        self.current: deque[Record] = deque()
        #: The large messages, which later ones overtake.
        self.large: deque[Record] = deque()
        #: The flows in `large`, and the last marker that was read before them.
        self._flows: set[str] = set()
        self._marker = 0

    def __bool__(self) -> bool:
        """Tell whether any record is left."""
        return bool(self.current or self.large)

    @property
    def flows(self) -> set[str]:
        """The flows of which only some members may be applied."""
        return {record.flow for record in islice(self.current, 1)}.union(self._flows if self.large else ())

    def add(self, message: Sequence[Record], *, is_large: bool, marker: int) -> None:
        """Add the records of a message. `marker` is the last one that was read."""
        if not self.large:
            self._flows, self._marker = set(), marker
        if is_large or any(record.children and record.flow in self._flows for record in message):
            self.large += message
            self._flows.update(record.flow for record in message)
        else:
            self.current += message

    def has_passed(self, marker: int) -> bool:
        """Return whether no large message is left that may precede this marker."""
        return not self.large or marker <= self._marker
