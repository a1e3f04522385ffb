"""Flows: a batch against plain jobs, the step of a chain, the cost per member, growth, and Celery's chord.

Each job keeps a result of its own. One worker has eight slots.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from contextlib import closing
from itertools import pairwise
from pathlib import Path

from bench import venvs
from bench.features.limits import SMALL_LEDGER, disk_bytes
from bench.features.workers import dibs_worker, running
from bench.servers import Servers, database_bytes
from bench.system import Store
from dibs import Dibs, Job

#: The target of a batch against plain jobs, and that of a step in ms.
TARGETS = {Store.SQLITE: (0.4, 5), Store.POSTGRESQL: (0.4, 10), Store.RABBITMQ: (0.15, 25)}
BATCH, CHAIN, PATIENCE = 10_000, 200, 900
#: The rounds of `--growth`, and the seconds after which a finished flow is deleted and its space is free.
ROUNDS, FORGOTTEN = 3, 720

app = Dibs()


@app.task(name="member")
def member(number: int) -> tuple[int, float]:
    return number, time.monotonic()


@app.task(name="callback")
def callback(results: list[tuple[int, float]]) -> float:
    """Return the seconds since the first member ran."""
    return time.monotonic() - min(ran for _, ran in results)


@app.task(name="link")
def link(times: list[float]) -> list[float]:
    return [*times, time.monotonic()]


def enqueue_batch(count: int, keep: float | None = None) -> Job[float]:
    call = member.using(keep=keep)
    return callback.enqueue([call.prepare(number).output for number in range(count)])


def drain_rates(count: int) -> tuple[float, float]:
    """Return the jobs per second of plain jobs and of a batch, each from its first job to its last."""
    app.control.pause("default")
    time.sleep(0.2)  # RabbitMQ's workers learn of a pause a moment later
    jobs = app.enqueue_many(member.prepare(number) for number in range(count))
    app.control.resume("default")
    (_, last), (_, first) = jobs[-1].result(PATIENCE), jobs[0].result(PATIENCE)
    return count / (last - first), count / enqueue_batch(count).result(PATIENCE)


def step_ms(count: int) -> float:
    call = link.prepare([])
    for _ in range(count):
        call = link.prepare(call.output)
    (job,) = app.enqueue_many([call])
    return 1000 * statistics.median(later - earlier for earlier, later in pairwise(job.result(PATIENCE)))


def whole_seconds(count: int) -> float:
    """Return the seconds from the first `prepare` to the callback's result."""
    began = time.monotonic()
    enqueue_batch(count).result(PATIENCE)
    return time.monotonic() - began


def measure_speed(store: Store, scale: int) -> None:
    batch_target, step_target = TARGETS[store]
    print(f"{store.value}, step of a chain: {step_ms(CHAIN):.1f} ms (target {step_target})", flush=True)
    rounds = [drain_rates(BATCH // scale) for _ in range(3)]
    plain, batch = (statistics.median(rates) for rates in zip(*rounds, strict=True))
    print(f"{store.value}, batch: {batch:,.0f} jobs/s, {batch / plain:.2f} of plain jobs (target {batch_target})")
    print(f"{store.value}, batch from enqueue to result: {whole_seconds(BATCH // scale):.2f} s", flush=True)
    small = statistics.median(whole_seconds(1000) for _ in range(5)) / 1000
    most = 100_000 // scale - 1  # the callback is a job too
    ratio = whole_seconds(most) / most / small
    print(f"{store.value}, cost per member of {most + 1:,}: {ratio:.2f} of that of 1,000 (target 1.5)", flush=True)


def measure(store: Store, servers: Servers, folder: Path, options: argparse.Namespace) -> None:
    app.use(servers.fresh_url(store, folder) + SMALL_LEDGER * (store == Store.RABBITMQ))
    scale = 10 if options.quick else 1
    with dibs_worker("bench.features.flows:app", app.url) as worker:
        if not options.growth:
            measure_speed(store, scale)
            return
        for number in range(1, ROUNDS + 1):
            for _ in range(100 // scale):
                enqueue_batch(1000, keep=0).result(PATIENCE)
            time.sleep(FORGOTTEN)
            memory, storage = worker.memory_bytes() / 1e6, storage_bytes(store, folder) / 1e6
            print(f"{store.value}, round {number}: worker {memory:.0f} MB, storage {storage:.0f} MB", flush=True)


def storage_bytes(store: Store, folder: Path) -> int:
    if store == Store.POSTGRESQL:
        return database_bytes(app.url)
    return disk_bytes(folder / "rabbitmq") if store == Store.RABBITMQ else (folder / "bench.db").stat().st_size


def measure_celery(servers: Servers, folder: Path, scale: int) -> None:
    """Celery gets RabbitMQ, and Redis for its results, with which a chord does not poll."""
    python = venvs.interpreter(("celery", "redis"), Path(".bench", "venvs").absolute())
    environment = {
        "BENCH_URL": servers.get(Store.RABBITMQ).fresh(folder),
        "BENCH_RESULTS": servers.get(Store.REDIS).fresh(folder),
        "BENCH_QUEUE_TYPE": "quorum",
    }
    module = "bench.apps.celery_flows"
    command = [str(python), "-m", "celery", "-A", f"{module}:app", "worker", "--pool", "threads", "-c", "8"]
    with running(command, environment):
        arguments = [str(python), "-m", module, str(BATCH // scale), str(CHAIN)]
        subprocess.run(arguments, env=os.environ | environment, check=True, timeout=PATIENCE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs")
    parser.add_argument("--growth", action="store_true", help="print storage and memory after rounds of 100 flows")
    parser.add_argument("--only", choices=[*(store.name.lower() for store in TARGETS), "celery"])
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, closing(Servers(folder := Path(name))) as servers, closing(app):
        os.environ["XDG_CACHE_HOME"] = name
        for store in TARGETS:
            if options.only in {None, store.name.lower()}:
                measure(store, servers, folder, options)
        if options.only in {None, "celery"} and not options.growth:
            measure_celery(servers, folder, 10 if options.quick else 1)


if __name__ == "__main__":
    main()
