"""The progress of a move: counts by queue and state, and the ids of the jobs that must be reported."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec

from dibs.brokers.move_contract import MoveItem, MoveState

#: In the order in which they are shown.
STATES: tuple[MoveState, ...] = ("ready", "delayed", "dead")


class RefusedMessage(msgspec.Struct, frozen=True):
    """A message that the target cannot store. It stays in the source."""

    id: str
    queue: str
    why: str


class MoveCounts:
    """Counts what one mover does."""

    def __init__(self) -> None:
        #: Stored in the target and deleted from the source, by queue and state.
        self.moved: Counter[tuple[str, MoveState]] = Counter()
        #: Already stored in the target by a mover that died, and now deleted from the source.
        self.arrived: Counter[tuple[str, MoveState]] = Counter()
        #: Sent, although a mover that died may have sent them already.
        self.possibly_twice: list[str] = []
        #: It is unknown whether the target has these jobs. The next run checks.
        self.in_doubt: list[str] = []
        #: The names of the moved schedules.
        self.schedules: list[str] = []
        self.refused: dict[str, RefusedMessage] = {}

    @property
    def total(self) -> int:
        """The total number of moved jobs."""
        return self.moved.total() + self.arrived.total()

    def count(
        self, counter: Counter[tuple[str, MoveState]], pieces: Sequence[MoveItem], state: MoveState | None
    ) -> None:
        """Count items under `state`. With None, count each item under its own state."""
        counter.update((piece.message.queue, state or state_of(piece)) for piece in pieces)

    def rows(self, queues: dict[str, Any]) -> list[dict[str, Any]]:
        """Return a row for each of these queues and states that has moved or remaining messages.

        Args:
            queues: the number of messages now in the source, by queue and state.
        """
        return [
            {
                "queue": queue,
                "state": state,
                "moved": self.moved[queue, state] + self.arrived[queue, state],
                "left": left[state],
            }
            for queue, left in sorted(queues.items())
            for state in STATES
            if self.moved[queue, state] or self.arrived[queue, state] or left[state]
        ]


def state_of(piece: MoveItem) -> MoveState:
    """Return the state in which an item will be stored, ignoring that it may become due during the move."""
    if piece.letter is not None:
        return "dead"
    return "ready" if piece.message.due is None else "delayed"
