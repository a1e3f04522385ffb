"""The plan of a run, as a pure function of the seed: which jobs are enqueued, which processes are killed, and when.

The seed does not determine how the processes interleave, so a kill may hit different work in two runs.
"""

import itertools
import math
import random
from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

import msgspec

from dibs.errors import BadOption
from dibs.tools.chaos.flow_plan import PlannedStep, make_flow, with_keys

PRODUCERS = 3
#: With `--flows --limits`: the number of flows per producer that share one key of each kind.
_FLOWS_PER_KEY = 40
#: With `--limits`: the number of keys, and how many jobs of each may run at a time.
KEYS, LIMIT = 20, 2


#: What a job does. `flaky` fails on its first run. `hopeless` always fails, so it becomes a dead letter. `killer`
#: kills its executor once, and `poison` kills it on every run. `saving` works through items, and saves a checkpoint
#: after each. `long` saves steps, and fails once.
Kind = Literal["quick", "medium", "long", "async", "flaky", "hopeless", "killer", "poison", "saving"]
#: The kinds of fault. `session` kills a supervisor and its executors at once. `stop` sends SIGTERM to a supervisor.
#: `freeze` suspends a supervisor for a while (SIGSTOP). `everybody` kills all workers and producers at once. `leader`
#: kills the supervisor that coordinates unique jobs, limits and flows on RabbitMQ.
FaultKind = Literal["executor", "supervisor", "session", "producer", "freeze", "stop", "everybody", "broker", "owner"]
#: What holds for the jobs of a series. With `serial_rate`, the limit also has `running=1`. `joint_rate` has
#: that number and its rate as separate limits, after one that all its series share.
Rule = Literal["rate", "serial_rate", "slow_rate", "order", "debounce", "cost_rate", "joint_rate"]

#: The seconds after a start of cost 1, and the burst. RabbitMQ stores the starts of a slow rate, but not the others.
RATES: dict[Rule, tuple[float, int]] = {
    "rate": (0.2, 3), "serial_rate": (0.2, 1), "slow_rate": (6.0, 1), "cost_rate": (0.02, 1),
    "joint_rate": (0.2, 1),
}  # fmt: skip
#: The costs of the jobs of `cost_rate`.
_COSTS = (1, 5, 10, 25)
#: The rules with which a key runs one job at a time.
SERIAL: tuple[Rule, ...] = ("serial_rate", "order", "debounce", "joint_rate")
#: The options of the debounced task, in seconds.
DEBOUNCE, MAX_WAIT = 0.2, 0.5

#: How many of 400 jobs are of each kind.
_JOBS: dict[Kind, int] = {
    "quick": 190, "medium": 120, "long": 10, "async": 50, "flaky": 16, "hopeless": 6, "killer": 6, "poison": 2,
}  # fmt: skip
#: How many of 12 faults are of each kind.
_FAULTS: dict[FaultKind, int] = {
    "executor": 5, "supervisor": 2, "session": 1, "producer": 1, "freeze": 1, "stop": 1, "everybody": 1,
}  # fmt: skip
#: With `--limits` or `--flows`, these are added.
_GATE_FAULTS: dict[FaultKind, int] = {"owner": 3}
#: The minimum and maximum duration of a job, in seconds.
_LENGTHS: dict[Kind, tuple[float, float]] = {"medium": (0.01, 0.08), "long": (1.0, 3.0), "async": (0.01, 0.08)}
#: Every second long job becomes a `saving` one, with these durations in turn. On RabbitMQ, a checkpoint outlasts a
#: worker only after five seconds.
_SAVING_LENGTHS = (12.0, None, 2.0, None)
#: The seconds that one of its items takes. An executor sends each save at once at this rate, so no older value can
#: hide a wrong one.
ITEM = 0.125
#: Every `_ONCE`th job of each of these kinds has `on_crash="bury"`.
_ONCE, _ONCE_KINDS = 3, ("medium", "flaky", "killer")
#: The ways in which a job can kill its executor.
DEATHS = ("exit", "segfault", "sigkill")
#: One job in `_DELAYED` is delayed. The other two values bound the delay, in seconds.
_DELAYED, _SHORTEST_DELAY, LONGEST_DELAY = 10, 0.2, 2.0
#: One enqueue in `_BATCHED` is a batch. `_BATCHES` is its minimum and maximum size.
_BATCHED, _BATCHES = 10, (2, 20)
#: The fraction of the run's duration in which jobs are enqueued.
_PRODUCING = 0.9
#: Seconds between two kills of the broker, which needs time to restart.
BROKER_EVERY = 20.0
#: The weights of a job's key: the one whose turn it is, any one, or none. Equal weights would rarely fill a key.
_KEY_WEIGHTS = (7, 2, 1)
#: There is one unique key per `_JOBS_PER_UNIQUE` jobs. It gets `_CALLS` calls within `_CALLING` seconds.
_JOBS_PER_UNIQUE, _CALLS, _CALLING = 25, 5, 0.1
#: There is one rush per `_JOBS_PER_RUSH` jobs. Each producer adds `_RUSH_JOBS` jobs to it, among `_RUSH_KEYS` keys.
_JOBS_PER_RUSH, _RUSH_JOBS, _RUSH_KEYS = 200, 30, 8
#: For each rule: there is one series per so many jobs. It has so many calls within so many seconds, and lasts about
#: so many seconds. A run has no series that would take more than half of it.
_SERIES: dict[Rule, tuple[int, int, float, float]] = {
    "rate": (200, 10, 0.3, 2.0),
    "serial_rate": (200, 8, 0.3, 2.0),
    "slow_rate": (400, 3, 0.3, 15.0),
    "order": (100, 8, 0.3, 2.0),
    "debounce": (100, 6, 1.0, 1.5),
    "cost_rate": (200, 8, 0.3, 2.0),
    "joint_rate": (200, 8, 0.3, 2.0),
}
#: How many of 16 jobs of a series are of each kind, unless it is debounced or slow.
_SERIES_JOBS: dict[Kind, int] = {"quick": 6, "medium": 5, "flaky": 3, "hopeless": 1, "killer": 1}


class PlannedSeries(NamedTuple):
    """A few calls that share a key with a rate, an order or debouncing."""

    rule: Rule
    number: int

    @property
    def name(self) -> str:
        """The key's name in the report."""
        return f"{self.rule.replace('_', ' ')} {self.number}"


class PlannedJob(msgspec.Struct, frozen=True):
    """One job to enqueue."""

    kind: Kind
    #: The job's duration.
    seconds: float
    #: How the job kills its executor or fails. Unused if it does neither.
    how: str
    delay: float | None
    #: Its key of the limit, and its unique key.
    key: int | None = None
    unique_key: int | None = None
    #: The flow whose last job it is.
    flow: tuple[PlannedStep, ...] = ()
    series: PlannedSeries | None = None
    cost: int = 1
    #: Its task has `on_crash="bury"`.
    is_once: bool = False
    #: It also has a key that all jobs of rushes share.
    is_rushed: bool = False

    @property
    def may_merge(self) -> bool:
        """Whether the call may be merged into another job."""
        return self.unique_key is not None or (self.series is not None and self.series.rule == "debounce")

    @property
    def has_stream(self) -> bool:
        """Whether its task writes a stream."""
        return self.kind in {"async", "saving", "flaky"} and not (self.flow or self.is_once or self.may_merge)

    @property
    def items(self) -> int:
        """The number of items of a `saving` job."""
        return round(self.seconds / ITEM)


class PlannedBatch(msgspec.Struct, frozen=True):
    """Jobs that one producer enqueues in one call."""

    number: int
    #: Seconds since the start of the run.
    at: float
    orders: tuple[PlannedJob, ...]


class PlannedFault(msgspec.Struct, frozen=True):
    """A planned fault."""

    #: Seconds since the start of the run.
    at: float
    kind: FaultKind
    #: Selects one of the possible targets: at least 0 and less than 1.
    pick: float
    #: Seconds until a killed process is restarted, or a frozen one resumes.
    pause: float


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """A run of `dibs chaos`.

    Raises:
        BadOption: a number is out of bounds.
    """

    seed: int
    #: The number of jobs to enqueue.
    jobs: int
    #: How long faults are injected.
    seconds: float
    #: Whether the broker is killed too.
    hits_broker: bool = False
    #: Whether jobs have keys. With "unenforced" only the check knows them, so it must fail.
    limits: Literal["enforced", "unenforced"] | None = None
    #: Whether each job is the last one of a random flow.
    has_flows: bool = False

    def __post_init__(self) -> None:
        if not 1 <= self.jobs <= 10_000_000:
            raise BadOption(f"--jobs {self.jobs}: must be at least 1 and at most 10,000,000.")
        if not 5 <= self.seconds <= 86400:
            raise BadOption(f"--seconds {self.seconds:g}: must be from 5 to 86400.")

    @property
    def uses_gate(self) -> bool:
        """Whether the jobs pass RabbitMQ's gate, whose leader is then killed too."""
        return self.has_flows or self.limits is not None

    @property
    def has_keyed_jobs(self) -> bool:
        """Whether single jobs have keys. In flows, the jobs that fan out have them instead."""
        return self.limits is not None and not self.has_flows

    def batches(self, producer: int) -> list[PlannedBatch]:
        """Return the batches that a producer enqueues, in order of time. Producers are numbered from 1."""
        dice = random.Random(f"{self.seed} producer {producer}")
        count = self.jobs // PRODUCERS + (producer <= self.jobs % PRODUCERS)
        kinds = _deal(dice, _JOBS)
        orders = list(_with_once(_with_checkpoints(_order(dice, next(kinds)) for _ in range(count))))
        if self.has_flows:
            flows = [make_flow(dice) for _ in orders]
            if self.limits:
                flows = [with_keys(dice, flow, index // _FLOWS_PER_KEY) for index, flow in enumerate(flows)]
            orders = [PlannedJob("quick", 0.0, "", None, flow=flow) for flow in flows]
        elif self.limits:
            orders = [_with_key(dice, order, index * KEYS // count) for index, order in enumerate(orders)]
        batches: list[tuple[PlannedJob, ...]] = []
        while orders:
            size = dice.randint(*_BATCHES) if dice.randrange(_BATCHED) == 0 else 1
            batches.append(tuple(orders[:size]))
            del orders[:size]
        times = sorted(dice.uniform(0, self.seconds * _PRODUCING) for _ in batches)
        timed = [*zip(times, batches, strict=True), *self._unique_calls(producer), *self._series_calls(producer)]
        timed += self._rushes(producer)
        timed.sort(key=lambda each: each[0])
        return [PlannedBatch(number, at, batch) for number, (at, batch) in enumerate(timed)]

    def _unique_calls(self, producer: int) -> Iterator[tuple[float, tuple[PlannedJob, ...]]]:
        """Yield a producer's share of the calls. There are many keys, as later calls hide a missed one."""
        dice = random.Random(f"{self.seed} unique")
        for unique_key in range(math.ceil(self.jobs / _JOBS_PER_UNIQUE) if self.has_keyed_jobs else 0):
            begin = dice.uniform(0, self.seconds * _PRODUCING)
            order = PlannedJob(
                "medium", dice.uniform(*_LENGTHS["medium"]), "", None, dice.randrange(KEYS), unique_key
            )
            for _ in range(_CALLS):
                at = begin + dice.uniform(0, _CALLING)
                if dice.randint(1, PRODUCERS) == producer:
                    yield at, (order,)

    def _series_calls(self, producer: int) -> Iterator[tuple[float, tuple[PlannedJob, ...]]]:
        """Yield a producer's share of the calls, in batches of one or two."""
        dice = random.Random(f"{self.seed} series")
        kinds = _deal(dice, _SERIES_JOBS)
        for rule, (every, calls, calling, lasts) in _SERIES.items():
            for number in range(
                math.ceil(self.jobs / every) if self.has_keyed_jobs and 2 * lasts <= self.seconds else 0
            ):
                begin = dice.uniform(0, self.seconds * _PRODUCING - lasts)
                orders = [_in_series(dice, kinds, PlannedSeries(rule, number)) for _ in range(calls)]
                while orders:
                    at, size = begin + dice.uniform(0, calling), dice.choice((1, 1, 2))
                    if dice.randint(1, PRODUCERS) == producer:
                        yield at, tuple(orders[:size])
                    del orders[:size]

    def _rushes(self, producer: int) -> Iterator[tuple[float, tuple[PlannedJob, ...]]]:
        """Yield batches of short jobs that all producers enqueue at once, so that the workers' claims collide."""
        dice = random.Random(f"{self.seed} rushes {producer}")
        count = self.jobs // _JOBS_PER_RUSH if self.has_keyed_jobs else 0
        for number in range(count):
            keys = [(number * _RUSH_KEYS + dice.randrange(_RUSH_KEYS)) % KEYS for _ in range(_RUSH_JOBS)]
            orders = (
                PlannedJob("medium", dice.uniform(*_LENGTHS["medium"]), "", None, key, is_rushed=True) for key in keys
            )
            yield self.seconds * _PRODUCING * number / count, tuple(orders)

    def faults(self) -> list[PlannedFault]:
        """Return the faults in order of time, about one per second."""
        dice = random.Random(f"{self.seed} faults")
        kinds = _deal(dice, _FAULTS | _GATE_FAULTS if self.uses_gate else _FAULTS)
        faults = [_fault(dice, at, next(kinds)) for at in _spread(dice, self.seconds, 1.0, 1.0)]
        if self.hits_broker:
            faults += [_fault(dice, at, "broker") for at in _spread(dice, self.seconds, BROKER_EVERY, 0.5)]
        return sorted(faults, key=lambda fault: fault.at)


def order_id(job: str) -> str:
    """Return the part of a job's id that identifies its `PlannedJob`."""
    return job.rpartition(".")[0]


def producer_of(job: str) -> str:
    """Return the part of a job's id that identifies its producer."""
    return job.split(".")[1]


def job_id(run: str, producer: int, batch: PlannedBatch, index: int, attempt: int) -> str:
    """Return a job's id, made of the run, the producer, the job's place in the plan, and the enqueue attempt."""
    return f"{run}.{producer}.{batch.number}.{index}.{attempt}"


def orders_by_id(plan: Plan, run: str) -> dict[str, PlannedJob]:
    """Return each planned job by the prefix of its id, which lacks only the enqueue attempt."""
    return {
        order_id(job_id(run, producer, batch, index, 0)): order
        for producer in range(1, PRODUCERS + 1)
        for batch in plan.batches(producer)
        for index, order in enumerate(batch.orders)
    }


def _deal[K: str](dice: random.Random, counts: dict[K, int]) -> Iterator[K]:
    """Yield kinds endlessly from shuffled decks, so that no kind is rare by chance."""
    while True:
        deck = [kind for kind, count in counts.items() for _ in range(count)]
        dice.shuffle(deck)
        yield from deck


def _order(dice: random.Random, kind: Kind) -> PlannedJob:
    how = dice.choice(DEATHS) if kind in {"killer", "poison"} else dice.choice(("raise", "retry"))
    delay = dice.uniform(_SHORTEST_DELAY, LONGEST_DELAY) if dice.randrange(_DELAYED) == 0 else None
    return PlannedJob(kind, dice.uniform(*_LENGTHS.get(kind, (0.0, 0.0))), how, delay)


def _with_checkpoints(orders: Iterable[PlannedJob]) -> Iterator[PlannedJob]:
    lengths = itertools.cycle(_SAVING_LENGTHS)
    for order in orders:
        seconds = next(lengths) if order.kind == "long" else None
        yield order if seconds is None else msgspec.structs.replace(order, kind="saving", seconds=seconds)


def _with_once(orders: Iterable[PlannedJob]) -> Iterator[PlannedJob]:
    counts = {kind: itertools.count() for kind in _ONCE_KINDS}
    for order in orders:
        is_once = order.kind in counts and next(counts[order.kind]) % _ONCE == 0
        yield msgspec.structs.replace(order, is_once=is_once)


def _with_key(dice: random.Random, order: PlannedJob, turn: int) -> PlannedJob:
    (key,) = dice.choices((turn, dice.randrange(KEYS), None), _KEY_WEIGHTS)
    return msgspec.structs.replace(order, key=key)


def _in_series(dice: random.Random, kinds: Iterator[Kind], series: PlannedSeries) -> PlannedJob:
    order = _order(dice, "medium" if series.rule in {"debounce", "slow_rate"} else next(kinds))
    delay = order.delay if series.rule == "order" else None
    cost = dice.choice(_COSTS) if series.rule == "cost_rate" else 1
    return msgspec.structs.replace(order, series=series, delay=delay, cost=cost)


def _fault(dice: random.Random, at: float, kind: FaultKind) -> PlannedFault:
    longest = 4.0 if kind == "freeze" else 1.5
    return PlannedFault(at, kind, dice.random(), dice.uniform(0.0, longest))


def _spread(dice: random.Random, seconds: float, every: float, part: float) -> Iterator[float]:
    """Yield one random time in the first `part` of each interval of `every` seconds."""
    count = max(1, int(seconds / every))
    step = seconds / count
    for number in range(count):
        yield (number + dice.uniform(0.0, part)) * step
