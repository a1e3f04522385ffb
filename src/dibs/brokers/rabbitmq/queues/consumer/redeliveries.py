"""Messages that this consumer expects and must not run when they arrive.

These are running jobs whose channel was lost, finished jobs that only need an acknowledgement, and lease copies. If
another consumer receives one instead, the job runs there again.
"""

from __future__ import annotations

from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage, Key


class Redeliveries:
    """On the consumer's I/O thread."""

    def __init__(self, memory: int) -> None:
        """Remember all running jobs, and at most `memory` other messages."""
        self._memory = memory
        self._lost: dict[Key, HeldMessage] = {}
        self._others: dict[Key, HeldMessage] = {}

    def lose(self, hold: HeldMessage) -> None:
        """Remember a running job whose channel was lost."""
        if hold.key is not None:
            self._lost[hold.key] = hold

    def expect(self, key: Key | None, hold: HeldMessage) -> None:
        """Remember a finished job or a lease copy. Beyond the limit, forget the oldest."""
        if key is None:
            return
        self._others[key] = hold
        while len(self._others) > self._memory:
            del self._others[next(iter(self._others))]

    def settle(self, hold: HeldMessage) -> None:
        """Mark a lost job as finished."""
        if hold.key is not None and self._lost.get(hold.key) is hold:
            del self._lost[hold.key]
            self.expect(hold.key, hold)

    def forget(self, hold: HeldMessage) -> None:
        """Let a lost job run again when it is redelivered."""
        if hold.key is not None and self._lost.get(hold.key) is hold:
            del self._lost[hold.key]

    def pop(self, key: Key) -> HeldMessage | None:
        """Remove and return the expected message with this key. None means that the job must run."""
        return self._lost.pop(key, None) or self._others.pop(key, None)
