"""What a worker knows about its queues between two claims. It decides how the next claim begins.

| After the last claim | The worker |
|---|---|
| `has_room` is false | waits for a free slot, and for no job |
| `is_unsure` | claims again before it waits |
| `is_plain` | tries the engine's exchange after a wake-up, in a backlog, and with its next outcomes |
| `was_idle` | postpones its upkeep if it is woken for a job |

It uses no database and no clock.
"""

from __future__ import annotations

from collections.abc import Sequence

from dibs.brokers.sql.job_table import QueueHead


class Outlook:
    """The consumer reports each look and each claim.

    A pipelined claim has no look before it, so `PipeliningConsumer` sets `has_room` and `has_pauses` from its answer.
    The consumer clears `is_plain` before an exchange, so a look follows one that fails.
    """

    def __init__(self) -> None:
        #: The last claim got fewer jobs than it asked for.
        self.has_room = True
        #: Jobs may be ready without a wake-up, so the owner must receive again before it waits.
        self.is_unsure = False
        #: The worker was idle during its last claim, so a producer has woken it for any newer job.
        self.was_idle = False
        #: At most one queue had ready jobs, no job was due or parked, and no task was paused.
        self.is_plain = False
        #: See `QueueHead.has_pauses`.
        self.has_pauses = False
        #: When the next job may start without a wake-up, in ms since 1970.
        self.due: int | None = None

    def on_look(self, heads: Sequence[QueueHead], gate_times: Sequence[int], now: int) -> tuple[list[str], list[str]]:
        """Return the queues that have plain jobs to claim, and those among them that have due ones.

        Args:
            heads: what each queue has to offer.
            gate_times: the future times at which a parked job may start.
            now: the database's time, in ms since 1970.
        """
        ready, due, times = [], [], list(gate_times)
        has_pauses = has_parked = False
        for head in heads:
            has_pauses |= bool(head.has_pauses)
            has_parked |= bool(head.has_parked)
            is_due = head.due is not None and head.due <= now
            if is_due or head.has_ready:
                ready.append(head.queue)
            if is_due:
                due.append(head.queue)
            elif head.due is not None:
                times.append(head.due)
        self.due = min(times) if times else None
        self.has_pauses = has_pauses
        self.is_plain = len(ready) <= 1 and not (due or has_pauses or has_parked)
        return ready, due

    def on_claim(self, *, has_room: bool, is_idle: bool, has_more: bool) -> None:
        """Record an ordinary claim. Its jobs start before the consumer looks for more.

        Args:
            has_room: it got fewer jobs than it asked for.
            is_idle: the worker had asked to be woken, so it is woken for every job that the claim missed.
            has_more: it left work undone.
        """
        self.has_room = has_room
        self.is_unsure = has_room and (not is_idle or has_more)
        self.was_idle = has_room and is_idle

    def on_exchange(self, *, has_room: bool, due: int | None, is_cut: bool = False) -> None:
        """Record an exchange that the engine has accepted. It includes a look, and misses no wake-up."""
        self.has_room = self.was_idle = has_room
        self.is_plain, self.is_unsure, self.due = True, has_room and is_cut, due

    def on_more_upkeep(self) -> None:
        """Record that history is left to delete. A worker with room continues at once."""
        self.is_unsure |= self.has_room
