"""What a scenario is: parts that are measured one by one, each giving one or more metrics."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol

from bench.figures import Metric, Reading, in_turn
from bench.rig import Rig
from bench.system import Kind, Store, System


class Open(Protocol):
    """Opens the system that is measured, or another one to be measured beside it, in an empty place."""

    def __call__(self, name: str = ..., /) -> AbstractContextManager[Rig]:
        """Raise `MeasurementFailed` for one that takes no part in the run."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    """How much is done: enough for figures, or just enough to see that all of it works."""

    #: Whether the figures are to mean nothing.
    is_quick: bool
    rounds: int
    #: Jobs enqueued, and the seconds after which that is cut short.
    enqueue: int
    enqueue_limit: float
    #: How often two systems take turns with handing over, and for how many seconds each time.
    turns: int
    turn_limit: float
    #: Seconds for which a new worker runs jobs that are not counted.
    warm_up: float
    #: Jobs that wait for a worker, the seconds for which draining is timed, and those without any news after which
    #: the rest is lost.
    drain: int
    drain_limit: float
    quiet: float
    #: Seconds over which the processor time per job is measured.
    cpu_window: float
    #: Async jobs that wait at once, and the seconds that they may take.
    waiting: int
    waiting_limit: float
    #: Jobs that come to an idle worker, and for how long that is watched doing nothing.
    latency: int
    idle: float
    #: Jobs of uneven length.
    fairness: int
    #: Seconds to wait for a killed worker's job to start again.
    redelivery_limit: float
    #: Seconds for filling a queue.
    fill_limit: float
    #: How deep a queue is filled.
    depths: tuple[int, ...]
    #: Seconds that the machine may take to come to rest after a queue was filled. RabbitMQ goes on with a million
    #: jobs for some 30.
    rest_limit: float
    #: Jobs with padding, by its bytes.
    payload: tuple[tuple[int, int], ...]
    #: Starts of a program.
    starts: int
    #: Jobs that go through one worker, and how many at a time.
    growth: int
    growth_step: int


FULL = Size(
    is_quick=False,
    rounds=5,
    enqueue=200_000,
    enqueue_limit=1.0,
    turns=10,
    turn_limit=0.5,
    warm_up=1.0,
    drain=400_000,
    drain_limit=3.0,
    quiet=10.0,
    cpu_window=1.5,
    waiting=1_000,
    waiting_limit=6.0,
    latency=40,
    idle=8.0,
    fairness=200,
    redelivery_limit=15.0,
    fill_limit=60.0,
    depths=(0, 100_000, 1_000_000),
    rest_limit=60.0,
    payload=((1024, 3_000), (102_400, 500)),
    starts=3,
    growth=1_000_000,
    growth_step=100_000,
)
QUICK = Size(
    is_quick=True,
    rounds=1,
    enqueue=100,
    enqueue_limit=2.0,
    turns=1,
    turn_limit=0.1,
    warm_up=0.0,
    drain=200,
    drain_limit=10.0,
    quiet=5.0,
    cpu_window=0.2,
    waiting=50,
    waiting_limit=6.0,
    latency=10,
    idle=1.0,
    fairness=12,
    redelivery_limit=3.0,
    fill_limit=2.0,
    depths=(0, 1_000, 2_000),
    rest_limit=0.0,
    payload=((1024, 50), (102_400, 10)),
    starts=1,
    growth=2_000,
    growth_step=500,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """Something that is measured in one go."""

    metrics: tuple[Metric, ...]
    #: Gives a reading for each metric, in that order.
    measure: Callable[[Open, Size], Sequence[Reading]]
    #: About how long that takes for one system, in seconds.
    seconds: Callable[[Size], float]
    #: Whether it takes so many jobs that only a bulk hand-over brings them there.
    needs_bulk: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A question that is put to every system."""

    name: str
    title: str
    #: What is done, and from where to where it is timed.
    about: str
    parts: Callable[[Size], tuple[Part, ...]]
    #: Whether peers are asked too.
    is_for_peers: bool = True


def turns(scenario: Scenario, systems: Sequence[System], size: Size, turn: int) -> list[tuple[System, Part]]:
    """Return who is asked what in one round, in that order: what is compared is measured soon after one another."""
    asked = [system for store in Store for system in systems if system.store is store and is_asked(system, scenario)]
    found: list[tuple[System, Part]] = []
    for part in scenario.parts(size):
        able = [system for system in asked if not why_not(system, scenario, part)]
        found += [(system, part) for system in in_turn(able, turn)]
    return found


def is_asked(system: System, scenario: Scenario) -> bool:
    """Tell whether a system takes part in a scenario."""
    if system.scenarios:
        return scenario.name in system.scenarios
    return scenario.is_for_peers or system.kind is Kind.DIBS


def why_not(system: System, scenario: Scenario, part: Part) -> str | None:
    """Return why a system can't be asked this; None if it can."""
    for key in (scenario.name, *(f"{scenario.name}.{metric.key}" for metric in part.metrics)):
        if key in system.lacks:
            return system.lacks[key]
    return system.lacks.get("enqueue.bulk") if part.needs_bulk else None
