"""The drain rate with one empty `around` hook, and with two tags, against plain jobs in the same run."""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from bench.system import Store
from dibs import CurrentJob, Dibs

TARGETS = {"around": 0.8, "tags": 0.6}
JOBS = {Store.SQLITE: 50_000, Store.RABBITMQ: 15_000}


@contextmanager
def empty(_: CurrentJob) -> Iterator[None]:
    yield


def work(order: int, tenant: str) -> int:  # noqa: ARG001
    return order


def make_app(variant: str, url: str | None = None) -> Dibs:
    made = Dibs(url)
    made.task(name="work", tags=("order", "tenant") if variant.endswith("tags") else ())(work)
    if variant == "around":
        made.around(empty)
    return made


app = make_app(os.environ.get("BENCH_VARIANT", "plain"))


def measure(variant: str, url: str, count: int) -> float:
    """Return jobs per second, from the start of the first job to the end of the last."""
    with closing(make_app(variant, url)) as producer:
        task = producer.tasks["work"]
        command = [sys.executable, "-m", "dibs", "worker", "bench.features.hooks:app", "-p", "1", "--burst"]
        environment = os.environ | {"DIBS_URL": url, "BENCH_VARIANT": variant}
        # The first worker that has a task's tags also checks each waiting job. A small backlog lets it finish that.
        for size in (count,) if variant == "new tags" else (count // 10, count):
            jobs = producer.enqueue_many(task.prepare(number, f"t{number % 100}") for number in range(size))
            subprocess.run(command, env=environment, check=True, capture_output=True, timeout=300)
        first, last = jobs[0].info(), jobs[-1].info()
    assert first.started is not None
    assert last.ended is not None
    return count * 1000 / max(1, last.ended - first.started)


def main() -> None:
    from bench.servers import Servers  # noqa: PLC0415 -- the worker imports this module too

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one small round")
    is_quick = parser.parse_args().quick
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        os.environ["XDG_CACHE_HOME"] = folder
        for store, count in JOBS.items():
            rates: dict[str, list[float]] = {variant: [] for variant in ("plain", *TARGETS, "new tags")}
            for variant in [*rates] * (1 if is_quick else 3):
                url = servers.fresh_url(store, Path(tempfile.mkdtemp(dir=folder)))
                rates[variant].append(measure(variant, url, count // 10 if is_quick else count))
                servers.get(store).release(url)
            plain = statistics.median(rates["plain"])
            print(f"{store.value}, plain: {plain:,.0f} jobs/s")
            for variant, target in TARGETS.items():
                ratio = statistics.median(rates[variant]) / plain
                print(f"{store.value}, {variant}: {ratio:.2f} of plain (target {target})")
            print(f"{store.value}, new tags: {statistics.median(rates['new tags']) / plain:.2f} of plain")


if __name__ == "__main__":
    main()
