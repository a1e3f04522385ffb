"""taskito on SQLite."""

import os
from collections.abc import Sequence

from taskito import Queue

from bench import job

_SLOTS = 100 if job.IS_DRAIN else int(os.environ.get("BENCH_SLOTS", "1"))
_BATCHING = {"scheduler_batch_size": 100, "scheduler_poll_interval_ms": 1} if job.IS_DRAIN else {}
queue = Queue(db_path=os.environ["BENCH_URL"], workers=_SLOTS, async_concurrency=_SLOTS, **_BATCHING)


run = queue.task(name="run")(job.TASK)


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run.delay(number, seconds, padding)


def enqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Hand over many jobs at once."""
    queue.enqueue_many(run.name, [tuple(call) for call in calls])
