"""Adds jobs for BullMQ through its Python client. The worker is `bullmq.cjs`."""

import os
from collections.abc import Sequence

from bullmq import Queue

_queue: Queue


async def astart() -> None:
    """Connect."""
    global _queue  # noqa: PLW0603
    _queue = Queue("bench", {"connection": os.environ["BENCH_URL"]})


async def astop() -> None:
    """Close the connection."""
    await _queue.close()


async def aenqueue(number: int, seconds: float, padding: str) -> None:
    """Enqueue one job."""
    await _queue.add("run", [number, seconds, padding])


async def aenqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Enqueue many jobs at once."""
    await _queue.addBulk([{"name": "run", "data": call} for call in calls])
