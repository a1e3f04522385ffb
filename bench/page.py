"""The generated sections of the manual's benchmarks page, of the README and of the bench's own README."""

import statistics
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, takewhile
from operator import is_not
from pathlib import Path

from bench.columns import (
    COSTS,
    DRAIN,
    ENQUEUE,
    FIGURES,
    MISSING,
    RECOVERY,
    SHOWN,
    SPEEDS,
    WORKLOADS,
    cell,
    queues,
    range_cell,
    ranking,
)
from bench.picture import svg
from bench.report import TARGET_HEADER, target_rows
from bench.results import Results, save
from bench.rig import ROOT
from bench.system import Kind, Store, System
from bench.systems import SYSTEMS
from bench.targets import NOT_MEASURED, TARGETS

PAGE, PICTURE, RAW = "benchmarks.md", "benchmarks.svg", "benchmarks.json"
BEGIN, END = "<!-- bench:begin -->", "<!-- bench:end -->"
_HEADLINE = [
    "Jobs a second",
    "dibs enqueues (one process, one job a call)",
    "Fastest other enqueue",
    "dibs drains a backlog (two processes)",
    "Fastest other drain",
]
_ABOUT_LOSSES = (
    "dibs on each broker is compared with the other queues on that broker, on Redis and on Node.js. A cell has dibs' "
    "median, then the best queue's, and in brackets how many queues beat dibs. A dash means that none does."
)


def write(results: Results, folder: Path) -> None:
    """Write the section, its picture and the raw results. With the manual's page, update both READMEs too."""
    (folder / PICTURE).write_text(svg(results))
    save(results, folder / RAW)
    replace_section(folder / PAGE, markdown(results))
    if folder.resolve() == ROOT / "docs" / "background":
        replace_section(ROOT / "README.md", headline(results))
        replace_section(ROOT / "bench" / "README.md", verdicts(results))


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
    """Return the page's section. It leads with one short table of medians for each store."""
    lines = [line for store in Store for line in _lead(results, store)]
    lines += ["## Hardware", "", *_hardware(results), "", *_more_figures(results)]
    return "\n".join([*lines, "## Where dibs loses", "", *_losses(results)])


def headline(results: Results) -> str:
    """Return the README's table: dibs' enqueue and drain, each beside the fastest other queue on that broker."""
    rows = []
    for own in _measured(results, Kind.DIBS):
        peers = [each for each in queues(results, own.store) if each.kind is Kind.PEER]
        row = [own.store.value]
        for title in (ENQUEUE, DRAIN):
            ranked = [f"{_label(peer)} {cell(results, title, peer)}" for peer, _ in ranking(results, title, peers)]
            row += [cell(results, title, own), ranked[0] if ranked else MISSING]
        rows.append(row)
    return "\n".join(_table(_HEADLINE, rows, texts=1))


def verdicts(results: Results) -> str:
    """Return the section of the bench's README: each target that was measured, and the systems of the others."""
    paragraphs = []
    if rows := target_rows(results, TARGETS):
        paragraphs.append("\n".join(_table(TARGET_HEADER, rows, texts=5)))
    if others := dict.fromkeys(f"`{each.other}`" for each in TARGETS if each.verdict(results) == NOT_MEASURED):
        paragraphs.append(f"The published run lacks comparisons with {', '.join(others)}.")
    return "\n\n".join(paragraphs)


def _measured(results: Results, *kinds: Kind) -> list[System]:
    return [system for store in Store for system in queues(results, store) if system.kind in kinds]


def _lead(results: Results, store: Store) -> list[str]:
    """Return a store's heading, its table of medians, and the reasons for its gaps."""
    systems = queues(results, store)
    titles = _filled(results, SPEEDS, systems)
    header = ["Queue", "Results", *(title.partition(" (")[0] for title in titles)]
    rows = [
        [each.name, "yes" if each.keeps_results else "no", *(_with_unit(results, title, each) for title in titles)]
        for each in systems
    ]
    lines = [*_table(header, rows, texts=2), ""] if rows else []
    notes = [f"- {each.name} runs on Node.js." for each in systems if not each.is_python]
    shown = [system for system in SYSTEMS.values() if system.store is store and system.kind in SHOWN]
    notes += (line for system in shown for line in _gaps(results, system))
    if notes:
        lines += [*notes, ""]
    heading = "Other queues on Redis" if store is Store.REDIS else store.value
    return [f"## {heading}", "", *lines] if lines else []


def _with_unit(results: Results, title: str, system: System) -> str:
    """Return a median with the unit from its title's brackets. In the header, the units would make cells wrap."""
    median, unit = cell(results, title, system), title.partition(" (")[2].removesuffix(")")
    return f"{median} {unit}" if unit and median[-1].isdigit() else median


def _filled(results: Results, titles: Iterable[str], systems: list[System]) -> list[str]:
    """Return the columns in which one of the systems has a figure."""
    return [title for title in titles if any(cell(results, title, system) != MISSING for system in systems)]


def _gaps(results: Results, system: System) -> Iterator[str]:
    """Say why a queue was not run, why it has no recovery, and which of its measurements failed."""
    if reason := results.absent.get(system.name):
        yield f"- {system.name} ({system.store.value}) was not run: {reason}"
    reasons = {key: each[system.name] for key, each in results.reasons.items() if system.name in each}
    if (lack := reasons.get(FIGURES[RECOVERY])) and not _is_failure(lack):
        yield f"- {system.name} {lack}."
    for failure in dict.fromkeys(filter(_is_failure, reasons.values())):
        titles = "; ".join(results.metrics[key].title for key, reason in reasons.items() if reason == failure)
        yield f"- {system.name} ({titles}): {failure}"


def _is_failure(reason: str) -> bool:
    return reason.startswith("failed")


def _hardware(results: Results) -> Iterator[str]:
    """Yield list items on the machine and the software, as far as the run recorded them."""
    conditions = results.conditions
    yield from (f"- {name}: {conditions[name]}" for name in ("Machine", "fsync of 4 KiB") if name in conditions)
    if speeds := list(chain.from_iterable(results.speeds())):
        yield (
            f"- A core ran an empty Python loop at {statistics.median(speeds):.0f} million steps a second. "
            f"During the run, that varied from {min(speeds):.0f} to {max(speeds):.0f} million."
        )
    servers = (Store.POSTGRESQL, Store.RABBITMQ, Store.REDIS)
    yield from (f"- {conditions[store.value]}" for store in servers if store.value in conditions)
    if "dibs at" in conditions and "Python" in conditions:
        yield f"- dibs at commit {conditions['dibs at']}, on {conditions['Python']}"


def _more_figures(results: Results) -> Iterator[str]:
    yield from ("## More figures", "", f"![Medians by system]({PICTURE})", "")
    about = "These are the slowest and the fastest round. A lead within these ranges means little."
    yield from _all_queues(results, "Ranges", about, (ENQUEUE, DRAIN), range_cell)
    about = "A dash means that the queue has no bulk enqueue, or no async jobs."
    yield from _all_queues(results, "Other workloads", about, WORKLOADS, cell)
    about = "Each figure is the time for one job. SQLite has no server."
    yield from _all_queues(results, "Processor time", about, COSTS, cell)


def _all_queues(
    results: Results, heading: str, about: str, titles: Iterable[str], show: Callable[[Results, str, System], str]
) -> list[str]:
    """Return a subsection with one table for the queues of all stores, if any of them has such a figure."""
    systems = _measured(results, *SHOWN)
    if not (filled := _filled(results, titles, systems)):
        return []
    rows = [[_marked(each), *(show(results, title, each) for title in filled)] for each in systems]
    return [f"### {heading}", "", about, "", *_table(["Queue", *filled], rows, texts=1), ""]


def _marked(system: System) -> str:
    """Return a queue's name, in bold for dibs, whose row is the first of its broker."""
    return f"**{system.name}**" if system.kind is Kind.DIBS else system.name


def _losses(results: Results) -> list[str]:
    """Return a table of every figure in which another queue beats dibs, with a column for each broker."""
    brokers = _measured(results, Kind.DIBS)
    rows = []
    for title in FIGURES:
        cells = [_loss(results, title, own) for own in brokers]
        if any(each != MISSING for each in cells):
            rows.append([title, *cells])
    if not rows:
        return ["In none of these figures."]
    header = ["Figure", *(own.store.value for own in brokers)]
    return [_ABOUT_LOSSES, "", *_table(header, rows, texts=len(header))]


def _loss(results: Results, title: str, own: System) -> str:
    """Return dibs' figure, the best one on the same store, on Redis or on Node.js, and how many beat dibs."""
    peers = _measured(results, Kind.PEER)
    rivals = [peer for peer in peers if peer.store in {own.store, Store.REDIS} or not peer.is_python]
    ours = cell(results, title, own)
    ranked = (system for system, _ in ranking(results, title, [own, *rivals]))
    better = [peer for peer in takewhile(partial(is_not, own), ranked) if cell(results, title, peer) != ours]
    if not better or ours == MISSING:
        return MISSING
    return f"{ours} vs {better[0].name} {cell(results, title, better[0])} ({len(better)})"


def _label(system: System) -> str:
    return system.name if system.is_python else f"{system.name} (Node.js)"


def _table(header: list[str], rows: list[list[str]], *, texts: int) -> list[str]:
    """Return a table whose first `texts` columns are aligned left, and the others right."""
    first, *body = (f"| {' | '.join(row)} |" for row in (header, *rows))
    return [first, "|" + "---|" * texts + "--:|" * (len(header) - texts), *body]
