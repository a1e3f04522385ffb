"""The few figures that dibs must reach, and the guards against falling behind its last release.

Two systems are compared round by round, so that a machine that is slow for a while slows both.
"""

import statistics
from dataclasses import dataclass

from bench.results import Results
from bench.system import Store

NOT_MEASURED = "not measured"
LAST_RELEASE = "0.6.0"
_DIBS = {Store.SQLITE: "dibs", Store.POSTGRESQL: "dibs-postgresql", Store.RABBITMQ: "dibs-rabbitmq"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A bound for the ratio of one figure of two systems."""

    store: Store
    what: str
    metric: str
    system: str
    other: str
    goal: float
    more_is_better: bool

    @property
    def bound(self) -> str:
        """The goal, in words."""
        return f"{'at least' if self.more_is_better else 'at most'} {self.goal:g}"

    def ratios(self, results: Results) -> list[float]:
        """Return the ratio of each round in which both systems have a figure."""
        own, other = (results.figure(self.metric, name).readings for name in (self.system, self.other))
        rounds = zip(own, other, strict=False)
        return [mine.value / its.value for mine, its in rounds if mine.value is not None and its.value]

    def verdict(self, results: Results) -> str:
        """Say whether the median reaches the goal, or what keeps the figure from counting."""
        if fault := _fault(results, self.system, self.metric):
            return f"missed: {fault}"
        if not (ratios := self.ratios(results)):
            return NOT_MEASURED
        median = statistics.median(ratios)
        return "reached" if (median >= self.goal if self.more_is_better else median <= self.goal) else "missed"


def _target(store: Store, what: str, metric: str, goal: float, *, other: str = "", variant: str = "") -> Target:
    """Return a target for dibs on this store, by default against its last release."""
    own = _DIBS[store]
    return Target(
        store=store,
        what=what,
        metric=metric,
        system=own + variant,
        other=other or f"{own}-{LAST_RELEASE}",
        goal=goal,
        more_is_better=metric.startswith(("drain.", "enqueue.")),
    )


_POSTGRES = Store.POSTGRESQL
GOALS = (
    _target(_POSTGRES, "Drain, one worker", "drain.slot", 1.25, other="graphile-worker"),
    _target(_POSTGRES, "Drain, two workers", "drain.executors", 0.8, other="graphile-worker"),
    _target(_POSTGRES, "Drain with `keep=0`", "drain.executors", 0.95, other=_DIBS[_POSTGRES], variant="-unkept"),
)
#: The median of five rounds can be a fifth worse by chance, except for memory.
_GUARDED = (
    ("Enqueue", "enqueue.one", 0.8),
    ("Bulk enqueue", "enqueue.bulk", 0.8),
    ("Drain", "drain.executors", 0.8),
    ("Latency", "latency.p50", 1.25),
    ("Memory", "latency.memory", 1.1),
    ("Worker CPU, lone job", "latency.worker", 1.25),
    ("Worker CPU, 10 ms job", "cpu.worker", 1.25),
    ("Worker CPU, 100 ms job", "cpu.worker-long", 1.25),
    ("Worker startup", "latency.first", 1.25),
)
GUARDS = (
    *(_target(store, *each) for store in _DIBS for each in _GUARDED),
    _target(_POSTGRES, "Server CPU, 10 ms job", "cpu.server", 1.25),
)
TARGETS = GOALS + GUARDS


def _fault(results: Results, system: str, metric: str) -> str:
    """Return why a figure does not count, however good its median is; empty if it does."""
    figure = results.figure(metric, system)
    if figure.lost:
        return f"{figure.lost} {'job' if figure.lost == 1 else 'jobs'} lost"
    # A round that failed left a reason and no reading.
    rounds = len(figure.readings) + (system in results.reasons.get(metric, {}))
    missing = rounds - len(figure.values)
    return f"no figure in {missing} of {rounds} rounds" if missing else ""
