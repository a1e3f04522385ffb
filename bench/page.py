"""The generated section of the manual's benchmarks page: the main figures of dibs and the other queues."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from bench.picture import svg
from bench.results import Results, save
from bench.system import Kind, Store, System
from bench.systems import SYSTEMS

PAGE, PICTURE, RAW = "benchmarks.md", "benchmarks.svg", "benchmarks.json"
BEGIN, END = "<!-- bench:begin -->", "<!-- bench:end -->"
#: Each column shows a system's best median among these metrics.
_COLUMNS = {
    "Enqueue (jobs/s)": ("enqueue.one",),
    "Drain (jobs/s)": ("drain.slot", "drain.slots", "drain.executors"),
    "Latency (ms)": ("latency.p50",),
    "Memory (MB)": ("latency.memory",),
    "Recovery (s)": ("redelivery.median",),
}
#: Shown only if dibs loses.
_OTHERS = {
    "Bulk enqueue (jobs/s)": ("enqueue.bulk",),
    "Enqueue of 100 KiB (jobs/s)": ("payload.enqueue-102400",),
    "Worker startup (ms)": ("startup.first",),
}
_CONDITIONS = ("Machine", "fsync of 4 KiB", "PostgreSQL", "RabbitMQ", "dibs at", "Readings")


def write(results: Results, folder: Path) -> None:
    """Write the section, its picture and the raw results."""
    (folder / PICTURE).write_text(svg(results))
    save(results, folder / RAW)
    replace_section(folder / PAGE, markdown(results))


def replace_section(page: Path, section: str) -> None:
    """Put a section between the page's marks."""
    before, after = around_section(page)
    page.write_text(f"{before}{BEGIN}\n\n{section.strip()}\n\n{END}{after}")


def around_section(page: Path) -> tuple[str, str]:
    """Return the text before and after the page's marks.

    Raises:
        ValueError: the page has no marks.
    """
    before, begin, rest = page.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{page} has no {BEGIN} followed by {END}; put them where the figures belong.")
    return before, after


def markdown(results: Results) -> str:
    """Return the section."""
    lines = [f"![Medians by system]({PICTURE})", ""]
    for store in Store:
        lines += _table(results, store)
    losses = [line for store in Store for line in _losses(results, store)]
    lines += ["## Where dibs loses", "", *(losses or ["In none of these figures."]), "", "## Hardware", ""]
    lines += (f"- {name}: {results.conditions[name]}" for name in _CONDITIONS if name in results.conditions)
    return "\n".join(lines)


def _queues(store: Store) -> list[System]:
    """Return the work queues on a store, dibs first."""
    return [s for kind in (Kind.DIBS, Kind.PEER) for s in SYSTEMS.values() if s.kind is kind and s.store is store]


def _table(results: Results, store: Store) -> Iterator[str]:
    rows = [
        [system.name, *(_cell(results, keys, system) for keys in _COLUMNS.values())]
        for system in _queues(store)
        if system.name in results.versions
    ]
    if rows:
        header, *body = (f"| {' | '.join(row)} |" for row in [["Queue", *_COLUMNS], *rows])
        yield from (f"## {store.value}", "", header, "|---|" + "--:|" * len(_COLUMNS), *body, "")
    if failures := [line for system in _queues(store) for line in _failures(results, system)]:
        yield from (*failures, "")


def _failures(results: Results, system: System) -> Iterator[str]:
    if reason := results.absent.get(system.name):
        yield f"- {system.name} ({system.store.value}) was not run: {reason}"
    for key, reasons in results.reasons.items():
        if reasons.get(system.name, "").startswith("failed"):
            yield f"- {system.name} ({results.metrics[key].title}): {reasons[system.name]}"


def _losses(results: Results, store: Store) -> Iterator[str]:
    own = next((system for system in _queues(store) if system.kind is Kind.DIBS), None)
    for title, keys in (_COLUMNS | _OTHERS).items():
        scores = [(best[0], system) for system in _queues(store) if (best := _best(results, keys, system))]
        if own and _best(results, keys, own):
            _, winner = max(scores, key=lambda pair: pair[0])
            theirs, ours = _cell(results, keys, winner), _cell(results, keys, own)
            if theirs != ours:
                yield f"- {title} on {store.value}: {winner.name} {theirs}, dibs {ours}"


def _cell(results: Results, keys: tuple[str, ...], system: System) -> str:
    best = _best(results, keys, system)
    has_lost = any(results.figure(key, system.name).lost for key in keys)
    if best is None:
        return "lost" if has_lost else "–"
    return f"{best[1]}, lost jobs" if has_lost else best[1]


def _best(results: Results, keys: tuple[str, ...], system: System) -> tuple[float, str] | None:
    """Return a system's best median as a score (higher is better) and as text."""
    found = []
    for key in keys:
        if (median := results.median(key, system.name)) is not None:
            metric = results.metrics[key]
            found.append((median if metric.more_is_better else -median, f"{median:,.{metric.digits}f}"))
    return max(found, default=None)
