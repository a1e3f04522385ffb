"""The generated sections of the manual's benchmarks page and of the README."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import takewhile
from operator import is_not
from pathlib import Path

from bench.columns import COLUMNS, COSTS, DRAIN, FIGURES, MISSING, SHOWN, SPEEDS, cell, queues, ranking
from bench.picture import svg
from bench.report import TARGET_HEADER, speeds, target_rows
from bench.results import Results, save
from bench.rig import ROOT
from bench.system import Kind, Store, System
from bench.systems import SYSTEMS
from bench.targets import GOALS

PAGE, PICTURE, RAW = "benchmarks.md", "benchmarks.svg", "benchmarks.json"
BEGIN, END = "<!-- bench:begin -->", "<!-- bench:end -->"
_CONDITIONS = ("Machine", "fsync of 4 KiB", "PostgreSQL", "RabbitMQ", "Redis", "dibs at")


def write(results: Results, folder: Path) -> None:
    """Write the section, its picture and the raw results. With the manual's page, update the README too."""
    (folder / PICTURE).write_text(svg(results))
    save(results, folder / RAW)
    replace_section(folder / PAGE, markdown(results))
    if folder.resolve() == ROOT / "docs" / "background":
        replace_section(ROOT / "README.md", headline(results))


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
    """Return the section. It leads with one short table for each of dibs' brokers."""
    lines: list[str] = []
    for store in Store:
        if store is not Store.REDIS and (table := _speeds(results, store)):
            lines += [f"## {store.value}", "", *table]
    lines += ["## Hardware", ""]
    lines += (f"- {name}: {results.conditions[name]}" for name in _CONDITIONS if name in results.conditions)
    lines += [*speeds(results), "", "## More figures", "", f"![Medians by system]({PICTURE})", ""]
    for store in Store:
        if details := _details(results, store):
            lines += [f"### Queues on {store.value}", "", *details]
    if rows := target_rows(results, GOALS):
        about = "Each ratio compares two systems within a round."
        lines += ["### Targets", "", about, "", *_table(TARGET_HEADER, rows, texts=5), ""]
    return "\n".join([*lines, "## Where dibs loses", "", *_losses(results)])


def headline(results: Results) -> str:
    """Return the README's table: the drain of dibs and of the fastest other queues, down to one in Python."""
    rows = []
    for own in _measured(results, Kind.DIBS):
        peers = [each for each in _measured(results, Kind.PEER) if each.store is own.store]
        fastest = []
        for peer, _ in ranking(results, DRAIN, peers):
            fastest.append(f"{_label(peer)} {cell(results, DRAIN, peer)}")
            if peer.is_python:
                break
        rows.append([own.store.value, cell(results, DRAIN, own), "; ".join(fastest) or MISSING])
    return "\n".join(_table(["", "dibs", "Fastest others measured"], rows, texts=1))


def _measured(results: Results, kind: Kind) -> list[System]:
    return [system for store in Store for system in queues(results, store) if system.kind is kind]


def _speeds(results: Results, store: Store) -> list[str]:
    """Return a store's first table."""
    systems = queues(results, store)
    titles = _filled(results, SPEEDS, systems)
    rows = [[_label(each), "yes" if each.keeps_results else "no", *_cells(results, titles, each)] for each in systems]
    return [*_table(["Queue", "Keeps results", *titles], rows, texts=2), ""] if rows else []


def _details(results: Results, store: Store) -> list[str]:
    """Return a store's tables that do not lead the page, and the reasons for all its gaps."""
    systems = queues(results, store)
    lines = _speeds(results, store) if store is Store.REDIS else []
    if titles := _filled(results, COSTS, systems):
        rows = [[_label(each), *_cells(results, titles, each)] for each in systems]
        lines += [*_table(["Queue", *titles], rows, texts=1), ""]
    gaps = [line for system in SYSTEMS.values() if system.store is store for line in _gaps(results, system)]
    return [*lines, *gaps, ""] if gaps else lines


def _cells(results: Results, titles: Iterable[str], system: System) -> list[str]:
    return [cell(results, title, system, with_range=True) for title in titles]


def _filled(results: Results, titles: Iterable[str], systems: list[System]) -> list[str]:
    """Return the columns in which one of the systems has a figure."""
    return [title for title in titles if any(cell(results, title, system) != MISSING for system in systems)]


def _gaps(results: Results, system: System) -> Iterator[str]:
    """Say why a queue's row lacks figures."""
    if system.kind not in SHOWN:
        return
    if reason := results.absent.get(system.name):
        yield f"- {system.name} ({system.store.value}) was not run: {reason}"
    reasons = {key: each[system.name] for key, each in results.reasons.items() if system.name in each}
    empty = [key for title, key in COLUMNS.items() if cell(results, title, system) == MISSING]
    if lacks := dict.fromkeys(reasons[key] for key in empty if key in reasons and not _is_failure(reasons[key])):
        yield f"- {system.name} {', and '.join(lacks)}."
    for failure in dict.fromkeys(filter(_is_failure, reasons.values())):
        titles = "; ".join(results.metrics[key].title for key, reason in reasons.items() if reason == failure)
        yield f"- {system.name} ({titles}): {failure}"


def _is_failure(reason: str) -> bool:
    return reason.startswith("failed")


def _losses(results: Results) -> list[str]:
    """Return a table of every figure in which a peer beats dibs, on the same store, on Redis or on Node.js."""
    rows = []
    for own in _measured(results, Kind.DIBS):
        rivals = [
            peer
            for peer in _measured(results, Kind.PEER)
            if peer.store in {own.store, Store.REDIS} or not peer.is_python
        ]
        for title in FIGURES:
            ours = cell(results, title, own)
            ranked = (system for system, _ in ranking(results, title, [own, *rivals]))
            ahead = takewhile(partial(is_not, own), ranked)
            better = [f"{peer.name} {theirs}" for peer in ahead if (theirs := cell(results, title, peer)) != ours]
            if better and ours != MISSING:
                rows.append([own.store.value, title, "; ".join(better), ours])
    if not rows:
        return ["In none of these figures."]
    about = "dibs on each broker is compared with the other queues on that broker, on Redis and on Node.js."
    return [about, "", *_table(["Broker", "Figure", "Better than dibs", "dibs"], rows, texts=3)]


def _label(system: System) -> str:
    return system.name if system.is_python else f"{system.name} (Node.js)"


def _table(header: list[str], rows: list[list[str]], *, texts: int) -> list[str]:
    """Return a table whose first `texts` columns are aligned left, and the others right."""
    first, *body = (f"| {' | '.join(row)} |" for row in (header, *rows))
    return [first, "|" + "---|" * texts + "--:|" * (len(header) - texts), *body]
