"""Many workers at a distance from an empty store, ready to be measured. `bench.features.fleet` measures them."""

import itertools
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from bench import venvs
from bench.apps.fleet import make_app
from bench.distance import Distance
from bench.records import Record
from bench.rig import MeasurementFailed, Rig, open_rig
from bench.servers import Servers
from bench.system import Load
from bench.systems import SYSTEMS
from dibs import Dibs

PATIENCE = 240.0
#: Seconds between two looks. The bench shares the cores with the fleet.
_LOOK_EVERY = 0.5
#: The length of the jobs that warm a fleet up. A resting worker answers within it.
_WARM_UP_SECONDS = 0.3


@dataclass(frozen=True, slots=True)
class Setup:
    """What a fleet is started with. Each worker has one executor."""

    system: str
    workers: int
    slots: int
    round_trip_ms: float
    notify: str
    queues: int


@dataclass(frozen=True, slots=True)
class Fleet:
    """Workers that are ready."""

    setup: Setup
    rig: Rig
    distance: Distance
    #: The workers' URL.
    url: str
    #: A producer that connects directly.
    app: Dibs
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    def numbers(self, count: int) -> list[int]:
        """Return unused numbers for jobs."""
        return list(itertools.islice(self._numbers, count))

    def runs(self, numbers: Sequence[int]) -> list[Record]:
        """Wait for the jobs with the newest numbers, and return their runs in that order.

        Raises:
            MeasurementFailed: a job was lost or repeated.
        """

        def read() -> list[Record]:
            return [run for run in self.rig.records.read() if run.end and run.number >= numbers[0]]

        self.rig.records.wait(lambda: len(read()) >= len(numbers), PATIENCE, every=_LOOK_EVERY)
        runs = sorted(read())
        ran = [run.number for run in runs]
        if ran != list(numbers):
            raise MeasurementFailed(f"{len(set(ran))} of {len(numbers)} jobs ran, in {len(ran)} runs.")
        return runs


@contextmanager
def open_fleet(setup: Setup, servers: Servers, folder: Path) -> Iterator[Fleet]:
    """Start the workers, warm them up, and kill them at the end.

    Raises:
        MeasurementFailed: a worker has ended, or did not become ready.
    """
    query = "?notify=off" if setup.notify == "off" else ""

    def commands(_load: Load) -> list[list[str]]:
        worker = ["python", "-m", "dibs", "worker", "bench.apps.fleet:app", "--url", distance.url + query]
        return [[*worker, "-p", "1", "-c", str(setup.slots)]] * setup.workers

    system = replace(SYSTEMS[setup.system], worker=commands, environment={"BENCH_QUEUES": str(setup.queues)})
    with (
        open_rig(system, venvs.interpreter(system.requirements, folder), servers, folder) as rig,
        closing(Distance(rig.url, setup.round_trip_ms / 1000)) as distance,
        closing(make_app(rig.url + query)) as app,
    ):
        fleet = Fleet(setup, rig, distance, distance.url + query, app)
        app.tasks["unique"].enqueue(*fleet.numbers(1))  # the workers need not compete to create the store
        workers, deadline = rig.start(), time.monotonic() + PATIENCE
        while workers.count_in_output("worker ready") < setup.workers:
            if workers.has_ended or time.monotonic() > deadline:
                raise MeasurementFailed(f"Not all workers became ready. They said: {workers.output}")
            time.sleep(_LOOK_EVERY)
        for task in ("unique", "plain"):  # each connection plans its statements when it first uses them
            numbers = fleet.numbers(2 * setup.workers * setup.slots)
            app.enqueue_many(app.tasks[task].prepare(number, _WARM_UP_SECONDS) for number in numbers)
            fleet.runs(numbers)
        yield fleet
        if workers.has_ended:
            raise MeasurementFailed(f"A worker has ended. The workers said: {workers.output}")
