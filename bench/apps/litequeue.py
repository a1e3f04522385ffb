"""litequeue, with the worker's loop that its documentation shows.

python -m bench.apps.litequeue
"""

import json
import os
import threading
import time
from collections.abc import Sequence

from litequeue import LiteQueue

from bench import job

_LOCAL = threading.local()  # a connection belongs to one thread


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Put one message."""
    _queue("FULL").put(json.dumps([number, seconds, padding]))


def enqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Put many messages in one transaction."""
    queue = _queue("FULL")
    with queue.transaction():
        for call in calls:
            queue.put(json.dumps(call))


def work() -> None:
    """Pop one message after the other, for ever; mark each done when it was done."""
    queue = _queue("NORMAL")
    while True:
        if message := queue.pop():
            job.run(*json.loads(message.data))
            queue.done(message.message_id, claim_id=message.claim_id)
        else:
            time.sleep(0.01)


def _queue(synchronous: str) -> LiteQueue:
    if not hasattr(_LOCAL, "queue"):
        _LOCAL.queue = LiteQueue(os.environ["BENCH_URL"], timeout=30)
        # It sets NORMAL itself and has no option for it: what is handed over is to be as durable as elsewhere.
        _LOCAL.queue.conn.execute(f"PRAGMA synchronous={synchronous}")
    return _LOCAL.queue


if __name__ == "__main__":
    work()
