"""The published figures: their titles, and the metric of each."""

from bench.results import Results
from bench.system import Kind, Store, System
from bench.systems import SYSTEMS

ENQUEUE, DRAIN, RECOVERY = "Enqueue/s", "Drain/s", "Recovery (s)"
CPU = "Worker CPU, lone job (ms)"
#: The kinds of systems that have rows, in their order.
SHOWN = (Kind.DIBS, Kind.WEAKER, Kind.PEER)
#: The columns of the tables that lead the page, with their metrics.
SPEEDS = {
    ENQUEUE: "enqueue.one",
    DRAIN: "drain.executors",
    "Latency (ms)": "latency.p50",
    "Memory (MB)": "latency.memory",
    RECOVERY: "redelivery.median",
}
#: The columns of the two tables further down.
WORKLOADS = {
    "Bulk enqueue (jobs/s)": "enqueue.bulk",
    "Enqueue of 100 KiB (jobs/s)": "enqueue.large",
    "Worker startup (ms)": "latency.first",
    "Async time (s)": "waiting.seconds",
    "Async memory (MB)": "waiting.memory",
}
COSTS = {
    CPU: "latency.worker",
    "Worker CPU, 10 ms job (ms)": "cpu.worker",
    "Worker CPU, 100 ms job (ms)": "cpu.worker-long",
    "Server CPU, lone job (ms)": "latency.server",
    "Server CPU, 10 ms job (ms)": "cpu.server",
    "Server CPU, 100 ms job (ms)": "cpu.server-long",
}
FIGURES = SPEEDS | WORKLOADS | COSTS
MISSING = "–"


def queues(results: Results, store: Store) -> list[System]:
    """Return the work queues that were measured on a store, dibs first."""
    found = [system for system in SYSTEMS.values() if system.store is store and system.name in results.versions]
    return [system for kind in SHOWN for system in found if system.kind is kind]


def ranking(results: Results, title: str, systems: list[System]) -> list[tuple[System, float]]:
    """Return the systems that have this figure, each with its median. The best system comes first."""
    key = FIGURES[title]
    medians = [(system, median) for system in systems if (median := results.median(key, system.name)) is not None]
    return sorted(medians, key=lambda each: -each[1] if results.metrics[key].more_is_better else each[1])


def cell(results: Results, title: str, system: System) -> str:
    """Return a figure's median as text. Without a value, that is the reading's note, such as "over 15 s"."""
    figure = results.figure(FIGURES[title], system.name)
    if figure.median is None:
        return next(iter(figure.notes), MISSING)
    number = _number(results, title, figure.median)
    return f"{number}, lost jobs" if figure.lost else number


def range_cell(results: Results, title: str, system: System) -> str:
    """Return the lowest and the highest round of a figure as text."""
    values = results.figure(FIGURES[title], system.name).values
    if not values:
        return MISSING
    return f"{_number(results, title, min(values))} to {_number(results, title, max(values))}"


def _number(results: Results, title: str, value: float) -> str:
    return f"{value:,.{results.metrics[FIGURES[title]].digits}f}"
