"""Search by tag among 100,000 and 1,000,000 jobs: `python -m bench.features.search [--quick]`.

The jobs are in SQLite. On RabbitMQ the same statements run on the local index, after a round trip to the workers.
"""

import statistics
import sys
import tempfile
import timeit
from contextlib import closing
from functools import partial

from dibs import Dibs

_BATCH = 5000
_SEARCHES = {
    "one order": {"tags": {"order_id": 4711}},
    "prefix": {"tags": {"order_id": "47*"}},
    "a tenth of all jobs": {"tags": {"tenant": 1}},
    "two tags": {"tags": {"tenant": 1, "order_id": 4711}},
    "tag and status": {"tags": {"tenant": 1}, "status": "dead"},
}


def invoice(order_id: int, tenant: int) -> None:
    """Never runs."""


def main() -> None:
    """Print the median time of each search at both sizes."""
    small, large = (10_000, 100_000) if "--quick" in sys.argv else (100_000, 1_000_000)
    medians: dict[str, list[float]] = {name: [] for name in _SEARCHES}
    with tempfile.TemporaryDirectory() as folder, closing(Dibs(f"sqlite:///{folder}/dibs.db")) as app:
        task = app.task(name="invoice", tags=("order_id", "tenant"))(invoice)
        for end in range(_BATCH, large + 1, _BATCH):
            app.enqueue_many(task.prepare(number, number % 10) for number in range(end - _BATCH, end))
            if end in {small, large}:
                for name, filters in _SEARCHES.items():
                    times = timeit.repeat(partial(app.jobs, **filters), number=1, repeat=21)
                    medians[name].append(1000 * statistics.median(times))
    print(f"{small:,} and {large:,} jobs. Target: 50 ms, and a ratio of at most 2.")
    for name, (first, second) in medians.items():
        print(f"{name:20} {first:6.2f} ms {second:6.2f} ms   ratio {second / first:.1f}")


if __name__ == "__main__":
    main()
