"""What dibs set itself to reach, and whether it did.

Figures are medians of one run, but for a worst case. What is held against another figure is compared round by round,
so that a machine that is slow for a while slows both.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from dataclasses import dataclass

from bench.results import Results
from bench.system import Kind, Store
from bench.systems import SYSTEMS

#: Gives what is held against the goal, for dibs' name on a store and a metric; None where it was not measured.
Compare = Callable[[Results, str, str], float | None]

NOT_MEASURED = "not measured"
_DIBS = {Store.SQLITE: "dibs", Store.POSTGRESQL: "dibs-postgresql", Store.RABBITMQ: "dibs-rabbitmq"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A bound for one of dibs' figures."""

    store: Store
    what: str
    goal: float
    unit: str
    #: The figure that it is about.
    metric: str
    compare: Compare
    more_is_better: bool = True

    def look(self, results: Results) -> float | None:
        """Return what is held against the goal; None where it was not measured."""
        return self.compare(results, _DIBS[self.store], self.metric)

    def verdict(self, results: Results) -> str:
        """Say whether it is reached and how far from the goal that is, or what keeps the figure from counting."""
        if fault := _fault(results, _DIBS[self.store], self.metric):
            return f"missed: {fault}"
        value = self.look(results)
        if value is None:
            return NOT_MEASURED
        is_reached = value >= self.goal if self.more_is_better else value <= self.goal
        bound = "goal" if self.more_is_better else "limit"
        return f"{'reached' if is_reached else 'missed'}: {value / self.goal:.2f} × the {bound}"


def targets() -> list[Target]:
    """Return all of them, in the order of the table."""
    return [
        Target(
            store=store,
            what=what,
            goal=goal,
            unit=unit,
            metric=metric,
            compare=compare,
            more_is_better=not unit.endswith(_AT_MOST),
        )
        for store, goals in _GOALS.items()
        for what, goal, unit, metric, compare in goals
    ]


def _fault(results: Results, system: str, metric: str) -> str:
    """Return why a figure does not count, however good its median is; empty if it does."""
    figure = results.figure(metric, system)
    if figure.lost:
        return f"{figure.lost} {'job' if figure.lost == 1 else 'jobs'} lost"
    # A round that failed left a reason and no reading.
    rounds = len(figure.readings) + (system in results.reasons.get(metric, {}))
    missing = rounds - len(figure.values)
    return f"no figure in {missing} of {rounds} rounds" if missing else ""


def _median(results: Results, own: str, metric: str) -> float | None:
    """Take the figure as it is."""
    return results.median(metric, own)


def _worst(results: Results, own: str, metric: str) -> float | None:
    """Take the largest reading: a bound that holds in the middle only is none."""
    return max(results.figure(metric, own).values, default=None)


def _against(other: str) -> Compare:
    """Compare with the same figure of another system."""
    return lambda results, own, metric: _ratio(results, (metric, own), (metric, other))


def _against_release(results: Results, own: str, metric: str) -> float | None:
    """Compare with the same figure of dibs 0.3.0 on the same store."""
    return _ratio(results, (metric, own), (metric, f"{own}-0.3.0"))


def _within(base: str) -> Compare:
    """Compare with another figure of dibs."""
    return lambda results, own, metric: _ratio(results, (metric, own), (base, own))


def _against_best(results: Results, own: str, metric: str) -> float | None:
    """Compare with the best peer on the same store, set up as it is fastest. On SQLite one that lost jobs is none."""
    store = SYSTEMS[own].store
    ratios = [
        _ratio(results, (metric, own), (drain, system.name))
        for system in SYSTEMS.values()
        if system.kind is Kind.PEER and system.store is store
        if store is not Store.SQLITE or not results.lost(system.name)
        for drain in _DRAINS
    ]
    return min((ratio for ratio in ratios if ratio is not None), default=None)


def _best_drain_against(other: str) -> Compare:
    """Compare with another system's drain, each at its fastest setting."""

    def fastest(results: Results, system: str) -> tuple[str, str]:
        return max(_DRAINS, key=lambda drain: results.median(drain, system) or 0), system

    return lambda results, own, _metric: _ratio(results, fastest(results, own), fastest(results, other))


def _against_lowest(results: Results, own: str, metric: str) -> float | None:
    """Compare with the Python queue on the same store that has the lowest figure."""
    ratios = [
        _ratio(results, (metric, own), (metric, system.name))
        for system in SYSTEMS.values()
        if system.kind is Kind.PEER and system.is_python and system.store is SYSTEMS[own].store
    ]
    return max((ratio for ratio in ratios if ratio is not None), default=None)


def _ratio(results: Results, one: tuple[str, str], other: tuple[str, str]) -> float | None:
    """Return the median of the ratios of each round; a figure is told by its metric and its system."""
    rounds = zip(results.figure(*one).readings, results.figure(*other).readings, strict=False)
    ratios = [mine.value / its.value for mine, its in rounds if mine.value is not None and its.value]
    return statistics.median(ratios) if ratios else None


_AT_MOST = ", at most"
_DRAINS = ("drain.slot", "drain.slots", "drain.executors")
_RELEASED = "× dibs 0.3.0"
_UNRECORDED = "× without the ledger"
_CPU = ("processor time per job", 1, f"× the best Python queue{_AT_MOST}", "cpu.worker", _against_lowest)
#: What, the goal, its unit, the metric, and how that is compared.
_GOALS: dict[Store, list[tuple[str, float, str, str, Compare]]] = {
    Store.SQLITE: [
        ("enqueue, one by one", 0.8, "× bare sqlite3", "driver.one", _median),
        ("enqueue, 16 threads", 4, "× one thread", "enqueue.threads", _within("enqueue.one")),
        ("enqueue in bulk", 100_000, "jobs/s", "enqueue.bulk", _median),
        ("drain, `-p 1 -c 1`", 15_000, "jobs/s", "drain.slot", _median),
        ("drain, `-p 1 -c 8`", 40_000, "jobs/s", "drain.slots", _median),
        ("drain, `-p 1 -c 8`", 10, "× the best peer that lost nothing", "drain.slots", _against_best),
        ("enqueue, compared", 1, "× Huey", "enqueue.one", _against("huey")),
        ("processor time of a lone job", 0.6, _RELEASED + _AT_MOST, "latency.worker", _against_release),
        ("processor time of a 10 ms job", 0.7, _RELEASED + _AT_MOST, "cpu.worker", _against_release),
        ("drain", 1.5, "× graphile-worker", "drain.slot", _best_drain_against("graphile-worker")),
        ("drain, one process", 2, "× graphile-worker", "drain.slot", _against("graphile-worker")),
        ("drain, two processes", 1.25, "× graphile-worker", "drain.executors", _against("graphile-worker")),
        _CPU,
        ("latency, p50", 1, f"ms{_AT_MOST}", "latency.p50", _median),
        ("latency, p99", 5, f"ms{_AT_MOST}", "latency.p99", _median),
        ("idle worker tree", 0.2, f"% of a core{_AT_MOST}", "latency.cpu", _median),
        ("memory of the tree", 35, f"MB{_AT_MOST}", "latency.memory", _median),
        ("fair dispatch", 1.03, f"× the ideal{_AT_MOST}", "fairness.makespan", _median),
        ("redelivery, median", 0.2, f"s{_AT_MOST}", "redelivery.median", _median),
        ("redelivery, worst", 0.5, f"s{_AT_MOST}", "redelivery.median", _worst),
        ("enqueue, a million deep", 0.9, "× empty", "depth.enqueue-many", _within("depth.enqueue-none")),
        ("drain, a million deep", 0.9, "× empty", "depth.drain-many", _within("depth.drain-none")),
        ("memory after 1 M jobs", 1.05, f"× after a tenth{_AT_MOST}", "growth.memory", _median),
        ("file after 1 M jobs", 1.05, f"× after a tenth{_AT_MOST}", "growth.file", _median),
        ("`import dibs`", 40, f"ms{_AT_MOST}", "startup.import", _median),
        ("`dibs --help`", 150, f"ms{_AT_MOST}", "startup.help", _median),
        ("worker to first job", 300, f"ms{_AT_MOST}", "latency.first", _median),
    ],
    Store.POSTGRESQL: [
        ("enqueue, one by one", 1, "× PgQueuer", "enqueue.one", _against("pgqueuer")),
        ("enqueue, one by one", 1.18, _RELEASED, "enqueue.one", _against_release),
        ("enqueue of 100 KiB", 3.33, _RELEASED, "enqueue.large", _against_release),
        ("enqueue in bulk", 1.67, _RELEASED, "enqueue.bulk", _against_release),
        ("drain", 1, "× graphile-worker", "drain.slot", _best_drain_against("graphile-worker")),
        ("drain, one process", 1.25, "× graphile-worker", "drain.slot", _against("graphile-worker")),
        ("drain, two processes", 1, "× graphile-worker", "drain.executors", _against("graphile-worker")),
        ("drain", 2, "× PgQueuer", "drain.slot", _best_drain_against("pgqueuer")),
        ("processor time of a lone job", 0.7, _RELEASED + _AT_MOST, "latency.worker", _against_release),
        ("server's time of a lone job", 0.7, _RELEASED + _AT_MOST, "latency.server", _against_release),
        ("processor time of a 10 ms job", 0.85, _RELEASED + _AT_MOST, "cpu.worker", _against_release),
        _CPU,
        ("latency, p50", 1, f"× PgQueuer{_AT_MOST}", "latency.p50", _against("pgqueuer")),
        ("redelivery, worst", 0.5, f"s{_AT_MOST}", "redelivery.median", _worst),
    ],
    Store.RABBITMQ: [
        ("enqueue, one by one", 0.85, "× plain pika", "driver.one", _median),
        ("enqueue, 16 threads", 4, "× one thread", "enqueue.threads", _within("enqueue.one")),
        ("enqueue in bulk", 20_000, "jobs/s", "enqueue.bulk", _median),
        ("drain, `-p 1 -c 1`", 10_000, "jobs/s", "drain.slot", _median),
        ("drain, `-p 1 -c 8`", 15_000, "jobs/s", "drain.slots", _median),
        ("drain, `-p 1 -c 8`", 4, "× the best peer", "drain.slots", _against_best),
        ("drain, `-p 1 -c 8`", 0.9, "× plain pika at prefetch 100", "drain.slots", _against("pika-100")),
        ("drain, `-p 1 -c 1`", 0.85, _UNRECORDED, "drain.slot", _against("dibs-no-ledger")),
        ("drain, `-p 1 -c 8`", 0.85, _UNRECORDED, "drain.slots", _against("dibs-no-ledger")),
        _CPU,
        ("processor time of a 10 ms job", 0.9, _RELEASED + _AT_MOST, "cpu.worker", _against_release),
        ("latency, p50, compared", 1, f"× Dramatiq{_AT_MOST}", "latency.p50", _against("dramatiq")),
        ("latency, p50", 2, f"ms{_AT_MOST}", "latency.p50", _median),
        ("latency, p99", 6, f"ms{_AT_MOST}", "latency.p99", _median),
        ("idle worker tree", 0.2, f"% of a core{_AT_MOST}", "latency.cpu", _median),
        ("memory of the tree", 40, f"MB{_AT_MOST}", "latency.memory", _median),
        ("fair dispatch", 1.03, f"× the ideal{_AT_MOST}", "fairness.makespan", _median),
        ("redelivery, worst", 0.2, f"s{_AT_MOST}", "redelivery.median", _worst),
        ("enqueue, a million deep", 0.8, "× empty", "depth.enqueue-many", _within("depth.enqueue-none")),
        ("drain, a million deep", 0.8, "× empty", "depth.drain-many", _within("depth.drain-none")),
        ("memory after 1 M jobs", 1.05, f"× after a tenth{_AT_MOST}", "growth.memory", _median),
        ("worker to first job", 400, f"ms{_AT_MOST}", "latency.first", _median),
    ],
}
