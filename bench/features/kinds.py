"""The drain rate of each ordinary kind of job, against the bare job in the same round. The target is 0.6."""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from bench import venvs
from bench.apps.kinds import KINDS, Kind, enqueue, make_app
from bench.figures import in_turn
from bench.job import WARM_UP
from bench.rig import MeasurementFailed, Rig, open_rig
from bench.servers import Servers, dibs_url
from bench.system import Load, Store, System
from bench.systems import SYSTEMS
from dibs import Dibs, Job

JOBS, PATIENCE = 30_000, 120
#: One result in so many is read. The number is prime, so the sample has every variant.
_SAMPLE = 199
_DIBS = [name for name, system in SYSTEMS.items() if system.app == "bench.apps.dibs" and system.keeps_results]


def measure(system: System, name: str, servers: Servers, folder: Path, options: argparse.Namespace) -> float:
    """Return the jobs per second of one backlog, from the start of its first job to the end of its last."""
    kind, python = KINDS[name], venvs.interpreter(system.requirements, folder)

    def worker(load: Load) -> list[list[str]]:
        command = [
            "python",
            "-m",
            "dibs",
            "worker",
            "bench.apps.kinds:app",
            "--url",
            dibs_url(system.store, load.url),
        ]
        return [[*command, "-p", str(load.executors), *kind.worker_options]]

    with (
        open_rig(replace(system, worker=worker, environment={"BENCH_KIND": name}), python, servers, folder) as rig,
        closing(make_app(kind, dibs_url(system.store, rig.url))) as app,
    ):
        rig.start(executors=options.processes)
        jobs = fill(rig, app, kind, options.jobs)
        drained = rig.records.drain(options.jobs, limit=PATIENCE, quiet=PATIENCE)
        verify(kind, jobs, [record.number for record in rig.records.read()])
    return drained.rate


def fill(rig: Rig, app: Dibs, kind: Kind, count: int) -> list[Job[Any]]:
    """Give a running worker a whole backlog at once.

    The worker starts before the backlog exists. The first worker of a task with tags would check each waiting job.
    """
    enqueue(app, kind, range(WARM_UP, WARM_UP + 1))[0].result(PATIENCE)
    queues = {variant.queue for variant in kind.variants}
    for queue in queues:
        app.control.pause(queue)
    if rig.system.store is Store.RABBITMQ:
        time.sleep(0.5)  # its workers learn of a pause a moment later
    jobs = enqueue(app, kind, range(count))
    rig.server.analyze(rig.url)
    os.sync()
    for queue in queues:
        app.control.resume(queue)
    return jobs


def verify(kind: Kind, jobs: Sequence[Job[Any]], runs: Sequence[int]) -> None:
    """Check that each job ran once, and a sample of the results.

    Raises:
        MeasurementFailed: a job was lost, repeated, or has another result.
    """
    if sorted(runs) != list(range(len(jobs))):
        raise MeasurementFailed(f"{kind.title}: {len(set(runs))} of {len(jobs)} jobs ran, in {len(runs)} runs.")
    for number in range(len(jobs) - 1, -1, -_SAMPLE):
        if not kind.fails(number) and (result := jobs[number].result(PATIENCE)) != number:
            raise MeasurementFailed(f"{kind.title}: job {number} has the result {result!r}.")


def table(rates: Mapping[str, Mapping[str, Sequence[float]]]) -> Iterator[str]:
    """Yield the lines of a Markdown table, given each round's rate by kind and system."""
    systems = list(rates["bare"])
    yield "| Kind |" + "".join(f" {system} (jobs/s) | Ratio |" for system in systems)
    yield "|---|" + "--:|--:|" * len(systems)
    for name, own in rates.items():
        cells = [KINDS[name].title]
        for system in systems:
            ratios = [rate / bare for rate, bare in zip(own[system], rates["bare"][system], strict=True)]
            cells += [f"{statistics.median(own[system]):,.0f}", f"{statistics.median(ratios):.2f}"]
        yield f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=_DIBS, default=["dibs", "dibs-postgresql"])
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, help="besides the bare job (all)")
    parser.add_argument("--jobs", type=int, default=JOBS, help="in each backlog (%(default)s)")
    parser.add_argument("--processes", type=int, default=1, help="executors of the worker (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    names = [name for name in KINDS if name == "bare" or name in options.kinds]
    rates: dict[str, dict[str, list[float]]] = {name: {system: [] for system in options.systems} for name in names}
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        os.environ["XDG_CACHE_HOME"] = folder
        for turn in range(options.rounds):
            for system in options.systems:
                for name in in_turn(names, turn):
                    rate = measure(SYSTEMS[system], name, servers, Path(folder), options)
                    rates[name][system].append(rate)
                    print(f"round {turn + 1}, {system}, {name}: {rate:,.0f} jobs/s", file=sys.stderr)
    print(*table(rates), sep="\n")


if __name__ == "__main__":
    main()
