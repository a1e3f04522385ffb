"""Search by tag among 100,000 and 1,000,000 jobs: `python -m bench.features.search [--quick]`.

The jobs are in SQLite. On RabbitMQ the same statements run on the local index, after a round trip to the workers.
"""

import statistics
import sys
import tempfile
import timeit
from contextlib import ExitStack, closing
from functools import partial

from dibs import Dibs, Prefix

_BATCH = 5000
_SEARCHES = {
    "one order": {"tags": {"order_id": 4711}},
    "prefix": {"tags": {"order_id": Prefix("47")}},
    "a tenth of all jobs": {"tags": {"tenant": 1}},
    "two tags": {"tags": {"tenant": 1, "order_id": 4711}},
    "tag and status": {"tags": {"tenant": 1}, "status": "dead"},
}


def invoice(order_id: int, tenant: int) -> None:
    """Never runs."""


def main() -> None:
    """Print the median time of each search at both sizes."""
    small, large = (10_000, 100_000) if "--quick" in sys.argv else (100_000, 1_000_000)
    print(f"{small:,} and {large:,} jobs. Target: 50 ms, and a ratio of at most 2.")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        apps = [stack.enter_context(closing(_fill(folder, size))) for size in (small, large)]
        for name, filters in _SEARCHES.items():
            # The sizes take turns, because a shared machine changes its speed.
            rounds = [[timeit.timeit(partial(app.jobs, **filters), number=1) for app in apps] for _ in range(51)]
            first, second = (1000 * statistics.median(times) for times in zip(*rounds, strict=True))
            print(f"{name:20} {first:6.2f} ms {second:6.2f} ms   ratio {second / first:.1f}")


def _fill(folder: str, size: int) -> Dibs:
    app = Dibs(f"sqlite:///{folder}/{size}.db")
    task = app.task(name="invoice", tags=("order_id", "tenant"))(invoice)
    for first in range(0, size, _BATCH):
        app.enqueue_many(task.prepare(number, number % 10) for number in range(first, first + _BATCH))
    return app


if __name__ == "__main__":
    main()
