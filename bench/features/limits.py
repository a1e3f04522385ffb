"""Limited jobs: their drain rate, the handover of a key, other keys beside a backlog, and growth with the keys."""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path

from bench.system import Store
from dibs import Dibs, Limit
from dibs.worker.memory import resident_bytes

#: The number of jobs in a drain, its target against plain jobs, and the target of a handover in ms.
PLANS = {Store.SQLITE: (30_000, 0.2, 5), Store.RABBITMQ: (10_000, 0.1, 20)}
KEYS, BACKLOG, BATCH, PATIENCE = 1000, 50_000, 500, 600

app = Dibs()
pair, single = Limit("pair", running=2).by("key"), Limit("single", running=1)


@app.task(name="plain")
def plain(key: int) -> None:
    pass


@app.task(name="limited", limit=pair)
def limited(key: int) -> None:
    pass


@app.task(name="serial", limit=single)
def serial(seconds: float) -> tuple[float, float]:
    start = time.monotonic()
    time.sleep(seconds)
    return start, time.monotonic()


@contextmanager
def worker() -> Iterator[int]:
    command = [sys.executable, "-m", "dibs", "worker", "bench.features.limits:app", "-p", "1", "-c", "8", "--grace=0"]
    with subprocess.Popen(command, env=os.environ | {"DIBS_URL": app.url}, stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.terminate()


def drain_rate(task: str, count: int) -> float:
    """Return jobs per second, from the start of the first job to the end of the last."""
    app.control.pause("default")
    time.sleep(0.5)  # RabbitMQ's workers learn of a pause a moment later
    jobs = app.enqueue_many(app.tasks[task].prepare(number % KEYS) for number in range(count))
    time.sleep(0.5)
    app.control.resume("default")
    jobs[-1].result(PATIENCE)
    while (ended := jobs[-1].info().ended) is None or (started := jobs[0].info().started) is None:
        time.sleep(0.1)
    return count * 1000 / max(1, ended - started)


def handover_ms(count: int) -> float:
    runs = sorted(job.result(PATIENCE) for job in app.enqueue_many(serial.prepare(0.005) for _ in range(count)))
    return 1000 * statistics.median(start - end for (_, end), (start, _) in pairwise(runs))


def measure_speed(store: Store, scale: int) -> None:
    count, drain_target, handover_target = PLANS[store]
    with worker():
        print(f"{store.value}, end to next start: {handover_ms(200 // scale):.1f} ms (target {handover_target})")
        usual, alone = drain_rate("plain", count // scale), drain_rate("limited", count // scale)
        print(f"{store.value}, drain: {alone:,.0f} jobs/s, {alone / usual:.2f} of plain (target {drain_target})")
        serial.enqueue(3600)  # it takes a slot in both of the following drains
        alone = drain_rate("limited", count // scale)
        for _ in range(BACKLOG // scale // BATCH):
            app.enqueue_many(serial.prepare(3600) for _ in range(BATCH))
        limited.enqueue(-1).result(PATIENCE)
        ratio = drain_rate("limited", count // scale) / alone
        print(f"{store.value}, beside {BACKLOG // scale:,} jobs of one key: {ratio:.2f} of their rate (target 0.8)")


def measure_growth(store: Store, keys: int) -> None:
    task, done = limited.using(keep=0), 0
    with worker() as pid:
        for quarter in range(1, 5):
            while done < keys * quarter // 4:
                app.enqueue_many(task.prepare(key) for key in range(done, done + BATCH))
                done += BATCH
                limited.enqueue(-1).result(PATIENCE)
            size = f", file {Path(app.broker.location).stat().st_size / 1e6:.1f} MB" if store == Store.SQLITE else ""
            print(f"{store.value}, {done:,} keys: worker {resident_bytes(pid) / 1e6:.0f} MB{size} (target: flat)")


def main() -> None:
    from bench.servers import Servers  # noqa: PLC0415 -- the worker imports this module too

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs")
    parser.add_argument("--growth", action="store_true", help="run a million different keys instead; takes minutes")
    parser.add_argument("--store", choices=[store.name.lower() for store in PLANS], help="only this broker")
    options = parser.parse_args()
    scale = 10 if options.quick else 1
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        os.environ["XDG_CACHE_HOME"] = folder
        for store in [Store[options.store.upper()]] if options.store else PLANS:
            place = servers.get(store).fresh(Path(tempfile.mkdtemp(dir=folder)))
            app.use(f"sqlite:///{place}" if store == Store.SQLITE else place)
            with closing(app):
                if options.growth:
                    measure_growth(store, 1_000_000 // scale)
                else:
                    measure_speed(store, scale)


if __name__ == "__main__":
    main()
