"""Many workers at a distance from their server. Options with several values are measured in every combination."""

import argparse
import itertools
import os
import random
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from bench.apps.fleet import KINDS, make_app
from bench.figures import in_turn, percentile
from bench.fleet import PATIENCE, Fleet, Setup, open_fleet
from bench.records import Record
from bench.rig import MeasurementFailed
from bench.servers import Servers
from bench.system import Store
from bench.systems import SYSTEMS
from dibs import Dibs

#: The name of each figure, and its value.
Figures = Iterator[tuple[str, float]]

_SYSTEMS = ["dibs-postgresql", "dibs-rabbitmq"]
_JOBS_PER_SLOT, _TENANTS_PER_SLOT, _FEWEST_TENANTS = 8, 2, 200
_STREAM_RATE = 20
_PRODUCERS = 8


def backlog(fleet: Fleet, options: argparse.Namespace) -> Figures:
    """Drain a backlog of each kind."""
    app, slots = fleet.app, fleet.setup.workers * fleet.setup.slots
    tenants = max(_FEWEST_TENANTS, _TENANTS_PER_SLOT * slots)
    for kind in options.kinds:
        numbers = fleet.numbers(options.jobs or _JOBS_PER_SLOT * slots)
        lengths = random.Random(0)  # jobs of one length would end together, and share their round trips
        calls = [
            app.tasks[kind].prepare(number, options.job_seconds * lengths.uniform(0.5, 1.5), number % tenants)
            for number in numbers
        ]
        if kind == "batch":
            last, expected = app.tasks["callback"].enqueue([call.output for call in calls]), sum(numbers)
        else:
            last, expected = app.enqueue_many(calls)[-1], numbers[-1]
        busy, rate = steady_state(fleet.runs(numbers))
        result = last.result(PATIENCE)
        if result != expected:
            raise MeasurementFailed(f"{kind}: the last job has the result {result!r}, not {expected}.")
        yield f"{kind}: slots at work, %", 100 * busy / slots
        yield f"{kind}: jobs a second", rate


def steady_state(runs: Sequence[Record]) -> tuple[float, float]:
    """Return the mean number of running jobs and the starts a second, without the first and last fifth of starts."""
    starts = sorted(run.start for run in runs)
    middle = starts[len(starts) // 5 : len(starts) - len(starts) // 5]
    first, last = middle[0], middle[-1]
    busy = sum(max(0, min(run.end, last) - max(run.start, first)) for run in runs)
    return busy / (last - first), (len(middle) - 1) * 1e9 / (last - first)


def stream(fleet: Fleet, options: argparse.Namespace) -> Figures:
    """Leave the fleet idle, and then enqueue 20 empty jobs a second from the same distance."""
    time.sleep(options.seconds / 2)  # workers poll more often just after a job
    yield "connections of a worker", fleet.distance.connections / fleet.setup.workers
    cpu_seconds = fleet.rig.server.cpu_seconds
    before = cpu_seconds()
    time.sleep(options.seconds)
    yield "idle: the server's load, % of a core", 100 * (cpu_seconds() - before) / options.seconds
    with closing(make_app(fleet.url)) as app:
        app.tasks["plain"].enqueue(*fleet.numbers(1))  # connects
        numbers, sent = fleet.numbers(max(1, round(_STREAM_RATE * options.seconds))), []
        before, began = cpu_seconds(), time.monotonic()
        for count, number in enumerate(numbers, 1):
            time.sleep(max(0, began + count / _STREAM_RATE - time.monotonic()))
            sent.append(time.monotonic_ns())
            app.tasks["plain"].enqueue(number)
        yield "stream: the server's load, % of a core", 100 * (cpu_seconds() - before) / (time.monotonic() - began)
    waits = [(run.start - moment) / 1e6 for run, moment in zip(fleet.runs(numbers), sent, strict=True)]
    yield "stream: median wait, ms", statistics.median(waits)
    yield "stream: 95th percentile, ms", percentile(waits, 95)


def enqueue(fleet: Fleet, options: argparse.Namespace) -> Figures:
    """Enqueue from eight distant threads, on one connection and on one each, as processes have. No job runs."""
    fleet.app.control.pause("default")
    numbers = itertools.count(*fleet.numbers(1))
    cases = [
        ("plain", "plain", numbers),
        ("different unique keys", "unique", numbers),
        ("one unique key", "unique", itertools.repeat(next(numbers))),
    ]
    with ExitStack() as stack:
        apps = [stack.enter_context(closing(make_app(fleet.url))) for _ in range(_PRODUCERS)]
        for app in apps:
            app.tasks["unique"].enqueue(next(numbers))  # connects
        for title, task, arguments in cases:
            for sharing, producers in (("one connection", apps[:1] * _PRODUCERS), ("a connection each", apps)):
                yield f"{title}, {sharing}: calls a second", _call_rate(producers, task, arguments, options.seconds)


def _call_rate(producers: Sequence[Dibs], task: str, arguments: Iterator[int], seconds: float) -> float:
    began = time.monotonic()

    def produce(app: Dibs) -> int:
        calls = 0
        while not calls or time.monotonic() < began + seconds:
            app.tasks[task].enqueue(next(arguments))
            calls += 1
        return calls

    with ThreadPoolExecutor(len(producers), "producer") as threads:
        return sum(threads.map(produce, producers)) / (time.monotonic() - began)


def table(found: Mapping[Setup, Mapping[str, Sequence[float]]]) -> Iterator[str]:
    """Yield the lines of a Markdown table, with the median and the range of each figure's rounds."""
    yield "| |" + "".join(f" {_title(setup)} |" for setup in found)
    yield "|---|" + "--:|" * len(found)
    for name in next(iter(found.values())):
        rounds = [figures[name] for figures in found.values()]
        cells = [f"{statistics.median(each):,.0f} ({min(each):,.0f} to {max(each):,.0f})" for each in rounds]
        yield f"| {name} | {' | '.join(cells)} |"


def _title(setup: Setup) -> str:
    words = [setup.system, f"{setup.workers}x{setup.slots}", f"{setup.round_trip_ms:g} ms"]
    if setup.notify == "off":
        words.append("notify=off")
    if setup.queues > 1:
        words.append(f"{setup.queues} queues")
    return ", ".join(words)


def _size(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([1-9]\d*)x([1-9]\d*)", text)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of workers and of their slots, such as 30x4")
    return int(found[1]), int(found[2])


def main() -> None:
    scenarios = {each.__name__: each for each in (backlog, stream, enqueue)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", nargs="?", choices=scenarios, default="backlog")
    parser.add_argument("--systems", nargs="+", choices=_SYSTEMS, default=_SYSTEMS)
    parser.add_argument("--fleets", nargs="+", type=_size, default=[(30, 4)], help="workers and their slots (30x4)")
    parser.add_argument("--ms", nargs="+", type=float, default=[5.0], help="added to each round trip (5)")
    parser.add_argument("--notify", nargs="+", choices=["on", "off"], default=["on"], help="on PostgreSQL (on)")
    parser.add_argument("--queues", nargs="+", type=int, default=[1], help="all but one stay empty (1)")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, help="of backlogs (all)")
    parser.add_argument("--jobs", type=int, help=f"in a backlog ({_JOBS_PER_SLOT} for each slot)")
    parser.add_argument("--job-seconds", type=float, default=1.0, help="the mean length of a backlog's jobs (1)")
    parser.add_argument("--seconds", type=float, default=5.0, help="for each figure of the other scenarios (5)")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0 or (options.jobs is not None and options.jobs <= 1):
        parser.error("--rounds and --seconds must be above 0, and --jobs above 1")
    found: dict[Setup, dict[str, list[float]]] = {
        Setup(system, workers, slots, ms, notify, queues): {}
        for system in options.systems
        for (workers, slots), ms, queues in itertools.product(options.fleets, options.ms, options.queues)
        for notify in (options.notify if SYSTEMS[system].store is Store.POSTGRESQL else ["on"])
    }
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        os.environ["XDG_CACHE_HOME"] = folder
        for turn in range(options.rounds):
            for setup in in_turn(list(found), turn):
                with open_fleet(setup, servers, Path(folder)) as fleet:
                    for name, value in scenarios[options.scenario](fleet, options):
                        found[setup].setdefault(name, []).append(value)
                        print(f"round {turn + 1}, {_title(setup)}, {name}: {value:,.1f}", file=sys.stderr)
    print(*table(found), sep="\n")


if __name__ == "__main__":
    main()
