"""What a worker knows about its queues between two claims. It decides how the next claim begins.

| After the last claim | The worker |
|---|---|
| `has_room` is false | waits for a free slot, and for no job |
| `is_unsure` | claims again before it waits |
| `was_idle` | waits, and tries the engine's shortcut as soon as it is woken |
| `is_flowing` | tries the shortcut after its upkeep |

It uses no database and no clock.
"""

from __future__ import annotations

from collections.abc import Sequence

from dibs.brokers.sql.job_table import QueueHead


class Outlook:
    """The consumer reports each look and each claim.

    A pipelined claim has no look before it, so `PipeliningConsumer` sets `has_room` and `has_pauses` from its answer.
    """

    def __init__(self) -> None:
        #: The last claim got fewer jobs than it asked for.
        self.has_room = True
        #: Jobs may be ready without a wake-up, so the owner must receive again before it waits.
        self.is_unsure = False
        #: The worker was idle during its last claim, so a producer has woken it for any newer job.
        self.was_idle = False
        #: The last claim was full, and its queues had only plain jobs that were ready.
        self.is_flowing = False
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
        due = [head.queue for head in heads if head.due is not None and head.due <= now]
        ready = [head.queue for head in heads if head.has_ready or head.queue in due]
        times, has_pauses, has_parked = list(gate_times), False, False
        for head in heads:
            has_pauses |= bool(head.has_pauses)
            has_parked |= bool(head.has_parked)
            if head.due is not None and head.due > now:
                times.append(head.due)
        self.due = min(times, default=None)
        self.has_pauses = has_pauses
        self.is_flowing = not (due or has_pauses or has_parked)
        return ready, due

    def on_claim(self, *, has_room: bool, is_idle: bool, has_more: bool) -> None:
        """Record an ordinary claim. Its jobs start before the consumer looks for more.

        Args:
            has_room: it got fewer jobs than it asked for.
            is_idle: the worker had asked to be woken, so it is woken for every job that the claim missed.
            has_more: it left work undone.
        """
        self.has_room = has_room
        self.is_flowing &= not has_room
        self.is_unsure = has_room and (not is_idle or has_more)
        self.was_idle = has_room and is_idle

    def on_shortcut(self, *, has_room: bool) -> None:
        """Record a claim by the engine's shortcut. If room is left, an ordinary claim must follow."""
        self.was_idle = False
        self.has_room = self.is_unsure = has_room
        self.is_flowing &= not has_room

    def on_more_upkeep(self) -> None:
        """Record that history is left to delete. A worker with room continues at once."""
        self.is_unsure |= self.has_room
