"""`--preload` beside Celery's prefork pool, with an app that imports Django and pandas.

Each worker has eight processes. dibs uses SQLite, and Celery uses Redis. The systems take turns.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench import venvs
from bench.features.workers import running
from bench.processes import Tree
from bench.servers import Servers
from bench.system import Store

PROCESSES, JOBS, PATIENCE = 8, 40, 120


class Contender(NamedTuple):
    module: str
    store: Store
    worker: str
    #: The option for a fresh process for every job. None skips that slow measurement.
    fresh: str | None


_DIBS = f"dibs worker bench.apps.large_dibs:app -p {PROCESSES}"
_CELERY = f"celery -A bench.apps.large_celery:app worker --pool prefork -c {PROCESSES}"
CONTENDERS = {
    "dibs": Contender("large_dibs", Store.SQLITE, _DIBS, None),
    "dibs --preload": Contender("large_dibs", Store.SQLITE, f"{_DIBS} --preload", "--max-jobs=1"),
    "Celery": Contender("large_celery", Store.REDIS, _CELERY, "--max-tasks-per-child=1"),
}


@contextmanager
def drained(contender: Contender, servers: Servers, *options: str) -> Iterator[tuple[Tree, list[tuple[float, int]]]]:
    """Start a worker on a backlog. When that is done, yield the worker, and the time and process of each job."""
    packages = ("celery", "redis", "packaging", "django", "pandas", "msgspec")
    python = str(venvs.interpreter(packages, Path(".bench", "venvs").absolute()))
    with tempfile.TemporaryDirectory() as folder:
        url, record = servers.fresh_url(contender.store, Path(folder)), Path(folder, "record")
        record.touch()
        environment = {
            "BENCH_URL": url,
            "BENCH_RECORD": str(record),
            "PYTHONPATH": str(Path("src").absolute()),
        }
        producer = [python, "-m", f"bench.apps.{contender.module}", str(JOBS)]
        subprocess.run(producer, env=os.environ | environment, check=True, timeout=PATIENCE)
        with running([python, "-m", *contender.worker.split(), *options], environment) as worker:
            deadline = time.monotonic() + PATIENCE
            while record.read_text().count("\n") < JOBS:
                if worker.has_ended or time.monotonic() > deadline:
                    raise RuntimeError(f"The worker did not finish its jobs: {worker.output}")
                time.sleep(0.05)
            lines = map(str.split, record.read_text().splitlines())
            yield worker, sorted((float(ran), int(pid)) for ran, pid in lines)


def wait_until_idle(worker: Tree) -> None:
    """Wait until all processes have finished their imports."""
    before, deadline = 0.0, time.monotonic() + PATIENCE
    while (used := worker.cpu_seconds()) - before > 0.05 and time.monotonic() < deadline:
        before = used
        time.sleep(0.5)


def measure(contender: Contender, servers: Servers) -> dict[str, float]:
    with drained(contender, servers) as (worker, jobs):
        wait_until_idle(worker)
        figures = {"MB": worker.memory_bytes() / 1e6, "s to the first job": jobs[0][0] - worker.started / 1e9}
    if contender.fresh is not None:
        with drained(contender, servers, contender.fresh) as (worker, jobs):
            if len({pid for _, pid in jobs}) != JOBS:
                raise RuntimeError("A process ran more than one job.")
            # The first jobs find their processes waiting.
            figures["jobs/s in fresh processes"] = (JOBS - PROCESSES) / (jobs[-1][0] - jobs[PROCESSES - 1][0])
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        rounds = [{name: measure(each, servers) for name, each in CONTENDERS.items()} for _ in range(options.rounds)]
    for name in CONTENDERS:
        for unit in rounds[0][name]:
            values = [each[name][unit] for each in rounds]
            print(f"{name}: {statistics.median(values):.2f} {unit} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
