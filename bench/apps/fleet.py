"""dibs with a task for each way in which the workers of a fleet compete. `BENCH_QUEUES` is the number of queues.

Only an order ever holds a job back, and it has more keys than the fleet has slots. So an idle slot is dibs' loss.
"""

import os
from typing import Any

from bench import job
from dibs import Dibs, Limit

_NEVER_FULL = 100_000
#: The options of each task.
KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "unique": {"unique": "number"},
    "limit": {"limit": Limit("limit", running=5).by("tenant")},
    "fair": {"fair": "tenant"},
    "order": {"limit": Limit("order", ordered=True).by("tenant")},
    "rate": {"limit": Limit("rate", rate=100).by("tenant")},
    "two-limits": {"limit": (Limit("first", running=5).by("tenant"), Limit("second", rate=100).by("tenant"))},
    "shared-limit": {"limit": Limit("shared", running=_NEVER_FULL)},
    "batch": {},
}


def make_app(url: str | None = None, queues: int = 1) -> Dibs:
    """Return an app with a task for each kind, and the batch's callback. All queues but one stay empty."""
    made = Dibs(url)
    for name, options in KINDS.items():
        made.task(name=name, **options)(_run)
    made.task(name="callback")(_callback)
    for number in range(1, queues):
        made.task(name=f"unused{number}", queue=f"empty{number}")(_run)
    return made


def _run(number: int, seconds: float = 0.0, tenant: int = 0) -> int:  # noqa: ARG001 -- the tenant is a key
    return job.run(number, seconds)


def _callback(numbers: list[int]) -> int:
    return sum(numbers)


if "BENCH_QUEUES" in os.environ:
    app = make_app(queues=int(os.environ["BENCH_QUEUES"]))
