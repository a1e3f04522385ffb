"""Whether the owner's memory and the ledger's index level off on RabbitMQ: `python -m bench.features.growth`.

A million short jobs run, each with a new unique key and a new key of a limit. Every tenth call is repeated.
This process reads the ledger after each batch. It measures bytes, not time.
"""

import argparse
import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from bench.features.limits import FLAT, PATIENCE, SMALL_LOG, disk_bytes
from bench.features.workers import dibs_worker
from dibs import Dibs, Limit
from dibs.system.processes import resident_bytes
from tests.support.rabbit_node import Node

BATCH, ROWS = 2000, 10

app = Dibs()


@app.task(name="work", unique="key", limit=Limit("pair", running=2).by("key"), keep=5)
def work(key: int) -> int:  # noqa: ARG001
    return os.getppid()


def measure(jobs: int, gauges: dict[str, Callable[[], int]]) -> bool:
    """Print each gauge's peak in each tenth of the run. Return whether the second half has added little."""
    print(f"{'jobs':>9}", *(f"{name:>14}" for name in gauges), sep="")
    rows = []
    for tenth in range(ROWS):
        peaks = [0] * len(gauges)
        for first in range(tenth * jobs // ROWS, (tenth + 1) * jobs // ROWS, BATCH):
            keys = range(first, first + BATCH)
            app.enqueue_many(work.prepare(key) for key in (*keys, *keys[::10]))
            last = work.enqueue(-1 - first)
            last.result(PATIENCE)
            last.status()
            peaks = [max(peak, read()) for peak, read in zip(peaks, gauges.values(), strict=True)]
        rows.append(peaks)
        print(f"{(tenth + 1) * jobs // ROWS:9,}", *(f"{peak / 1e6:11.1f} MB" for peak in peaks), sep="", flush=True)
    ratios = [max(column[ROWS // 2 :]) / max(column[: ROWS // 2]) for column in zip(*rows, strict=True)]
    print(f"{'growth':>9}", *(f"{ratio:14.2f}" for ratio in ratios), f"  (target {FLAT})", sep="")
    return max(ratios) <= FLAT


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000, help="bounded tables fill in the first 250,000")
    jobs = parser.parse_args().jobs
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node = stack.enter_context(Node(folder / "server", config=SMALL_LOG))
        node.start()
        app.use(f"{node.url}?ledger_bytes=100000000&index={folder}/index/index.db")
        stack.enter_context(closing(app))
        stack.enter_context(dibs_worker("bench.features.growth:app", app.url))
        owner = work.enqueue(-jobs - 1).result(PATIENCE)
        gauges = {
            "owner": lambda: resident_bytes(owner),
            "index": lambda: disk_bytes(folder / "index"),
            "reader": lambda: resident_bytes(os.getpid()),
        }
        is_flat = measure(jobs, gauges)
    sys.exit(not is_flat)


if __name__ == "__main__":
    main()
