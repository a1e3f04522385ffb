"""The full report of a run, for a terminal."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from bench.figures import Figure, Metric, spread
from bench.results import Results
from bench.scenarios import SCENARIOS
from bench.system import Kind, Store, System
from bench.systems import SYSTEMS
from bench.targets import NOT_MEASURED, TARGETS, Target

_DIBS = (Kind.DIBS, Kind.WEAKER, Kind.WITHOUT, Kind.RELEASE)
TARGET_HEADER = ["Broker", "Figure", "Compared with", "Target", "Verdict", "Ratio"]
_WARNING = "This was a quick run: it shows that all works. Its figures mean nothing."


def text(results: Results) -> str:
    """Return the report for a terminal."""
    return "\n".join(_lines(results)).replace("`", "")


def cell(figure: Figure | None, metric: Metric) -> str:
    """Return the median with its spread, what was lost, and a star where there is a note."""
    if figure is None:
        return "–"
    star = "*" if figure.notes else ""
    lost = f", {figure.lost} lost" if figure.lost else ""
    if figure.median is None:
        return f"none{star}{lost}"
    return f"{spread(figure.values, metric.digits)}{star}{lost}"


def target_rows(results: Results, targets: Sequence[Target]) -> list[list[str]]:
    """Return a row under `TARGET_HEADER` for each of these targets that was measured."""
    rows = []
    for each in targets:
        if (verdict := each.verdict(results)) != NOT_MEASURED:
            ratio = spread(ratios, 2) if (ratios := each.ratios(results)) else "–"
            rows.append([each.store.value, each.what, each.other, each.bound, verdict, ratio])
    return rows


def losses(results: Results) -> Iterator[str]:
    """Say of each figure where another system on the same store does better than dibs."""
    for key, metric in results.metrics.items():
        for store in Store:
            own = next((s for s in SYSTEMS.values() if s.kind is Kind.DIBS and s.store is store), None)
            if own is None or (value := results.median(key, own.name)) is None:
                continue
            for name in results.figures[key]:
                other = results.median(key, name)
                if SYSTEMS[name].store is not store or SYSTEMS[name].kind in _DIBS or other is None:
                    continue
                is_better = (other > value) if metric.more_is_better else (other < value)
                if is_better and _number(other, metric) != _number(value, metric):
                    title = _title(key, metric)
                    floor = " (no work queue)" if SYSTEMS[name].kind is Kind.FLOOR else ""
                    weaker = f"; {SYSTEMS[name].weaker}" if SYSTEMS[name].weaker else ""
                    unit = f" {metric.unit}" if metric.unit else ""
                    yield (
                        f"{store.value}, {title}: {name}{floor} {_number(other, metric)}, "
                        f"dibs {_number(value, metric)}{unit}{weaker}"
                    )


def _lines(results: Results) -> Iterator[str]:
    if results.is_quick:
        yield from (_WARNING, "")
    order = list(SCENARIOS)
    found = sorted(results.metrics.items(), key=lambda item: order.index(_scenario(item[0])))
    for name, metrics in groupby(found, key=lambda item: _scenario(item[0])):
        yield from _section(results, name, dict(metrics))
    yield from _titled("Targets")
    yield from _table(TARGET_HEADER, target_rows(results, TARGETS))
    yield from _titled("Where dibs loses")
    yield from [f"- {line}" for line in losses(results)] or ["Nowhere, among what was measured."]
    yield ""
    yield from _titled("What was compared")
    yield from _systems(results)
    yield from (*(f"- {key}: {value}" for key, value in results.conditions.items()), *_speeds(results), "")


def _speeds(results: Results) -> Iterator[str]:
    for number, speeds in enumerate(results.speeds(), start=1):
        yield f"- In round {number}, a core ran an empty Python loop at {spread(speeds, 0)} million steps a second."


def _section(results: Results, name: str, metrics: dict[str, Metric]) -> Iterator[str]:
    scenario = SCENARIOS[name]
    yield from _titled(scenario.title)
    yield from (scenario.about, "", *_rounds(results, metrics))
    header = ["System", *(f"{m.title}{f', {m.unit}' if m.unit else ''}" for m in metrics.values())]
    rows = []
    for store in Store:
        for system in _taking_part(results, store):
            cells = [cell(results.figures.get(key, {}).get(system.name), metric) for key, metric in metrics.items()]
            if any(found != "–" for found in cells):
                rows.append([_label(system), *cells])
    yield from _table(header, rows)
    if notes := list(_notes(results, metrics)):
        yield from (*(f"- {note}" for note in notes), "")


def _rounds(results: Results, metrics: dict[str, Metric]) -> list[str]:
    """Say how many rounds the figures come from: those of dibs, if it took part."""
    found = [(SYSTEMS[name].kind, figure) for key in metrics for name, figure in results.figures.get(key, {}).items()]
    own = [figure for kind, figure in found if kind is Kind.DIBS]
    count = max((len(figure.readings) for figure in own or [figure for _, figure in found]), default=0)
    if count > 1:
        return [f"Medians of {count} rounds, with the lowest and the highest.", ""]
    return ["One round.", ""] if count else []


def _notes(results: Results, metrics: dict[str, Metric]) -> Iterator[str]:
    """Yield what there is to say of figures that are not plain or not there, each thing once."""
    about: dict[tuple[str, str], list[str]] = {}
    for key, metric in metrics.items():
        for system, figure in results.figures.get(key, {}).items():
            for note in figure.notes:
                about.setdefault((system, note), []).append(metric.title)
        for system, reason in results.reasons.get(key, {}).items():
            about.setdefault((system, reason), []).append(metric.title)
    alike: dict[tuple[str, str], list[str]] = {}
    for (system, said), titles in about.items():
        alike.setdefault(("; ".join(titles), said), []).append(system)
    for (figures, said), systems in alike.items():
        yield f"{', '.join(systems)} ({figures}): {said}"


def _taking_part(results: Results, store: Store) -> list[System]:
    """Return the systems of a store in the order of the tables: dibs, the peers, other forms of dibs, the floor."""
    order = [Kind.DIBS, Kind.WEAKER, Kind.PEER, Kind.WITHOUT, Kind.RELEASE, Kind.FLOOR]
    found = [s for s in SYSTEMS.values() if s.store is store and s.name in results.versions]
    return sorted(found, key=lambda system: order.index(system.kind))


def _label(system: System) -> str:
    return f"{system.name} ({system.store.value})"


def _systems(results: Results) -> Iterator[str]:
    for system in SYSTEMS.values():
        if system.name in results.absent:
            yield f"- {_label(system)} was not run: {results.absent[system.name]}"
        elif system.name in results.versions:
            versions = ", ".join(f"{name} {version}" for name, version in results.versions[system.name].items())
            weaker = f" Weaker than dibs: {system.weaker}." if system.weaker else ""
            yield f"- {_label(system)}: {versions or 'of Python'}. Durable by {system.durability}.{weaker}"
            yield f"  Set up as {system.configuration}."
    yield ""


def _scenario(key: str) -> str:
    return key.partition(".")[0]


def _title(key: str, metric: Metric) -> str:
    return f"{SCENARIOS[key.partition('.')[0]].title.lower()}, {metric.title}"


def _number(value: float, metric: Metric) -> str:
    return f"{value:,.{metric.digits}f}"


def _titled(title: str) -> list[str]:
    return [title, "=" * len(title), ""]


def _table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    if not rows:
        return ["Nothing was measured.", ""]
    plain = [[value.replace("`", "") for value in row] for row in (header, *rows)]
    widths = [max(len(row[column]) for row in plain) for column in range(len(header))]
    lines = ["  ".join(value.ljust(width) for value, width in zip(row, widths, strict=True)) for row in plain]
    return [lines[0].rstrip(), "-" * len(lines[0]), *(line.rstrip() for line in lines[1:]), ""]
