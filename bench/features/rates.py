"""Rates and fair turns: how much of a rate is reached, a new tenant beside a backlog, the drain, and growth.

Each worker has eight slots.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from bench.features.limits import (
    BATCH,
    PATIENCE,
    SMALL_LEDGER,
    SMALL_LOG,
    app,
    disk_bytes,
    drain_rate,
    measure_growth,
    pair,
    work,
)
from bench.features.workers import dibs_worker
from bench.servers import Servers, database_bytes
from bench.system import Store
from dibs import Limit, Unique
from dibs.system.processes import resident_bytes
from tests.support.rabbit_node import Node
from tests.support.waiting import until

APP = "bench.features.rates:app"
#: The number of jobs in a drain.
DRAINS = {Store.SQLITE: 6000, Store.POSTGRESQL: 4000, Store.RABBITMQ: 3000}
RATE, WORKERS, SLOTS, BACKLOG, TRIALS = 50, 4, 8, 100_000, 15

rated = app.task(name="rated", limit=Limit("rated", rate=RATE))(work)
app.task(name="fair", fair="key")(work)
app.task(name="fair_limited", fair="key", limit=pair)(work)
app.task(name="ordered", fair="key", limit=Limit("ordered", ordered=True).by("key"), keep=0)(work)
app.task(
    name="paced", fair="key", limit=Limit("paced", rate=10).by("key"), unique=Unique(by="key", debounce=0.001), keep=0
)(work)

#: In the executor: when the last jobs of the backlog started, and the seconds that each takes.
starts: deque[float] = deque(maxlen=BACKLOG)
duration = [0.02]


@app.task(name="backlog", fair="tenant", keep=0)
def backlog(tenant: str) -> None:  # noqa: ARG001
    starts.append(time.monotonic())
    time.sleep(duration[0])


@app.task(name="newcomer", fair="tenant")
def newcomer(tenant: str, seconds: float) -> list[float]:  # noqa: ARG001
    """Return the backlog's starts since the previous newcomer, and set the duration of its jobs."""
    duration[0] = seconds
    return [starts.popleft() for _ in range(len(starts))]


def share_of_rate(seconds: int) -> float:
    """Return the share of the rate that a backlog reaches, after a second in which the workers settle."""
    with ExitStack() as stack:
        for _ in range(WORKERS - 1):
            stack.enter_context(dibs_worker(APP, app.url))
        until(lambda: len(app.broker.ledger.workers()) >= WORKERS)
        jobs = app.enqueue_many(rated.prepare(0) for _ in range(RATE * (seconds + 1)))
        time.sleep(seconds + 1)  # waiting for results would compete with the workers
        times = sorted(job.result(PATIENCE) for job in jobs)[RATE:]
    return (len(times) - 1) / (times[-1] - times[0]) / RATE


def starts_ahead(seconds: float) -> int:
    """Return how many jobs of the backlog start between the end of a newcomer's enqueue and its start."""
    job = newcomer.enqueue("small", seconds)
    enqueued = time.monotonic()
    return sum(start > enqueued for start in job.result(PATIENCE))


def measure_drain(store: Store, scale: int) -> None:
    limited = drain_rate("limited", DRAINS[store] // scale)
    for task, options in (("fair", "fair="), ("fair_limited", "fair= and limit=")):
        rate = drain_rate(task, DRAINS[store] // scale)
        print(
            f"{store.value}, drain with {options}: {rate:,.0f} jobs/s, {rate / limited:.2f} of limited (target 0.7)"
        )


def measure_newcomer(store: Store, scale: int) -> None:
    for _ in range(BACKLOG // scale // BATCH):
        app.enqueue_many(backlog.prepare("large") for _ in range(BATCH))
    name = f"{store.value}, starts ahead of a new tenant beside {BACKLOG // scale:,} jobs"
    print(f"{name} that were just enqueued: {starts_ahead(0.02)}")
    for seconds in (0.02, 0.0):
        counts = [starts_ahead(seconds) for _ in range(TRIALS + 1)][1:]
        median = statistics.median(counts)
        print(f"{name} of {seconds * 1000:g} ms: median {median}, most {max(counts)} (target {2 * SLOTS})")


def fresh_url(store: Store, servers: Servers, folder: Path) -> str:
    return servers.fresh_url(store, Path(tempfile.mkdtemp(dir=folder)))


def measure_speed(store: Store, servers: Servers, folder: Path, scale: int) -> None:
    app.use(fresh_url(store, servers, folder))
    with dibs_worker(APP, app.url):
        share = share_of_rate(max(2, 8 // scale))
        print(f"{store.value}, {RATE} a second on {WORKERS} workers: {share:.1%} (target 95 to 100 %)")
    app.use(fresh_url(store, servers, folder))
    with dibs_worker(APP, app.url):
        measure_drain(store, scale)
        measure_newcomer(store, scale)


def measure_keys(store: Store, servers: Servers, folder: Path, scale: int) -> None:
    with ExitStack() as stack:
        data = Path(tempfile.mkdtemp(dir=folder))
        gauges: dict[str, Callable[[], int]] = {"storage": lambda: disk_bytes(data)}
        if store == Store.RABBITMQ:
            node = stack.enter_context(Node(data, config=SMALL_LOG, vm_flags=""))
            node.start()
            app.use(node.url + SMALL_LEDGER)
            gauges["storage"] = lambda: disk_bytes(node.pid_file.parent)
            gauges["server's memory"] = lambda: resident_bytes(int(node.pid_file.read_text()))
        else:
            app.use(fresh_url(store, servers, data))
        if store == Store.POSTGRESQL:
            gauges["storage"] = lambda: database_bytes(app.url)
        stack.enter_context(closing(app))
        gauges["worker's memory"] = stack.enter_context(dibs_worker(APP, app.url)).memory_bytes
        measure_growth(store, 1_000_000 // scale**2, gauges, "paced", "ordered")


def compare(store: Store, servers: Servers, folder: Path, scale: int, before: Path) -> None:
    """Drain plain and limited jobs with both versions in turn, and compare the best runs."""
    runs: dict[str, list[list[float]]] = {"": [], str(before.absolute()): []}
    for path in [*runs, *reversed(runs)]:
        url, count = fresh_url(store, servers, folder), DRAINS[store] // scale
        command = [sys.executable, "-m", "bench.features.drains", url, str(count)]
        output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": path}, timeout=PATIENCE)
        runs[path].append([float(rate) for rate in output.split()])
    for column, task in enumerate(("plain", "limited")):
        new, old = (max(rates[column] for rates in version) for version in runs.values())
        print(f"{store.value}, {task} jobs: {new:,.0f} jobs/s, {new / old:.2f} of before (target 0.95)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs, and a hundredth of the keys")
    parser.add_argument("--only", choices=[store.name.lower() for store in DRAINS], help="only this broker")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--growth", action="store_true", help="run a million different keys instead; takes minutes")
    instead.add_argument("--before", type=Path, metavar="SRC", help="compare with the version in this src folder")
    options = parser.parse_args()
    if options.before and not (options.before / "dibs").is_dir():
        parser.error(f"--before {options.before}: this folder has no package dibs")
    with tempfile.TemporaryDirectory() as name, closing(Servers(folder := Path(name))) as servers, closing(app):
        os.environ["XDG_CACHE_HOME"] = name
        for store in [Store[options.only.upper()]] if options.only else DRAINS:
            setting = store, servers, folder, 10 if options.quick else 1
            if options.before:
                compare(*setting, options.before)
            else:
                (measure_keys if options.growth else measure_speed)(*setting)
            sys.stdout.flush()


if __name__ == "__main__":
    main()
