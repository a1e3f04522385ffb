"""Limited jobs: their drain rate, the handover of a key, other keys beside a backlog, and growth with the keys."""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from itertools import pairwise
from pathlib import Path

from bench.features.workers import dibs_worker
from bench.system import Store
from dibs import Dibs, Limit
from dibs.system.processes import resident_bytes
from tests.support.rabbit_node import Node

#: The number of jobs in a drain, its target against plain jobs, and the target of a handover in ms.
PLANS = {Store.SQLITE: (15_000, 0.2, 5), Store.RABBITMQ: (6000, 0.1, 20)}
KEYS, BACKLOG, BATCH, PATIENCE = 1000, 50_000, 1000, 600
#: By default, RabbitMQ's write-ahead log and the ledger grow to 512 MB and 5 GB with any jobs, which hides a leak.
SMALL_LOG, SMALL_LEDGER = "raft.wal_max_size_bytes = 16000000\n", "?ledger_bytes=10000000"
#: The most growth that counts as flat, from the second quarter to the last. Bounded caches fill in the first.
FLAT = 1.1

app = Dibs()
pair, single = Limit("pair", running=2).by("key"), Limit("single", running=1)


def work(key: int) -> float:  # noqa: ARG001
    return time.monotonic()


plain = app.task(name="plain")(work)
limited = app.task(name="limited", limit=pair)(work)
app.task(name="both", unique="key", limit=pair, keep=0)(work)


@app.task(name="serial", limit=single)
def serial(seconds: float) -> tuple[float, float]:
    start = time.monotonic()
    time.sleep(seconds)
    return start, time.monotonic()


def drain_rate(task: str, count: int) -> float:
    """Return the median jobs per second of three drains, each from its first job to its last."""
    rates = []
    for _ in range(3):
        app.control.pause("default")
        time.sleep(0.2)  # RabbitMQ's workers learn of a pause a moment later
        jobs = app.enqueue_many(app.tasks[task].prepare(number % KEYS) for number in range(count))
        app.control.resume("default")
        start = jobs[0].result(PATIENCE)
        rates.append(count / (jobs[-1].result(PATIENCE) - start))
    return statistics.median(rates)


def handover_ms(count: int) -> float:
    runs = sorted(job.result(PATIENCE) for job in app.enqueue_many(serial.prepare(0.005) for _ in range(count)))
    return 1000 * statistics.median(start - end for (_, end), (start, _) in pairwise(runs))


def measure_speed(store: Store, scale: int) -> None:
    count, drain_target, handover_target = PLANS[store]
    print(f"{store.value}, end to next start: {handover_ms(200 // scale):.1f} ms (target {handover_target})")
    usual, alone = drain_rate("plain", count // scale), drain_rate("limited", count // scale)
    print(f"{store.value}, drain: {alone:,.0f} jobs/s, {alone / usual:.2f} of plain (target {drain_target})")
    serial.enqueue(3600)
    for _ in range(BACKLOG // scale // BATCH):
        app.enqueue_many(serial.prepare(3600) for _ in range(BATCH))
    enqueued = time.monotonic()
    print(f"{store.value}, first job behind a new backlog: {limited.enqueue(-1).result(PATIENCE) - enqueued:.2f} s")
    ratio = drain_rate("limited", count // scale) / alone
    print(f"{store.value}, beside {BACKLOG // scale:,} jobs of one key: {ratio:.2f} of their rate (target 0.8)")


def measure_growth(store: Store, keys: int, gauges: dict[str, Callable[[], int]], *tasks: str) -> None:
    """Run jobs of these tasks in turn, each with new keys. Print each gauge's mean per quarter."""
    samples: dict[str, list[list[int]]] = {name: [[], [], [], []] for name in gauges}
    for done in range(0, keys, BATCH):
        app.enqueue_many(app.tasks[tasks[key % len(tasks)]].prepare(key) for key in range(done, done + BATCH))
        limited.using(keep=5).enqueue(-1).result(PATIENCE)
        for name, read in gauges.items():
            samples[name][4 * done // keys].append(read())
    for name, quarters in samples.items():
        means = [statistics.mean(quarter) / 1e6 for quarter in quarters]
        sizes, ratio = ", ".join(f"{mean:.1f}" for mean in means), means[3] / means[1]
        print(f"{store.value}, {keys:,} keys, {name}: {sizes} MB; {ratio:.2f} of the second quarter (target {FLAT})")


def disk_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_size
    return total


def measure(store: Store, scale: int, *, is_growth: bool) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ["XDG_CACHE_HOME"] = str(folder)
        (data := folder / "data").mkdir()
        gauges = {"storage": lambda: disk_bytes(data), "producer's memory": lambda: resident_bytes(os.getpid())}
        if store == Store.SQLITE:
            app.use(f"sqlite:///{data}/bench.db")
        else:
            node = stack.enter_context(Node(data, config=SMALL_LOG * is_growth, vm_flags=""))
            node.start()
            app.use(node.url + SMALL_LEDGER * is_growth)
            gauges["storage"] = lambda: disk_bytes(node.pid_file.parent)
            gauges["server's memory"] = lambda: resident_bytes(int(node.pid_file.read_text()))
        stack.enter_context(closing(app))
        gauges["worker's memory"] = stack.enter_context(
            dibs_worker("bench.features.limits:app", app.url)
        ).memory_bytes
        if is_growth:
            measure_growth(store, 1_000_000 // scale, gauges, "both")
        else:
            measure_speed(store, scale)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs")
    parser.add_argument("--growth", action="store_true", help="run a million different keys instead; takes minutes")
    parser.add_argument("--store", choices=[store.name.lower() for store in PLANS], help="only this broker")
    options = parser.parse_args()
    for store in [Store[options.store.upper()]] if options.store else PLANS:
        measure(store, 10 if options.quick else 1, is_growth=options.growth)


if __name__ == "__main__":
    main()
