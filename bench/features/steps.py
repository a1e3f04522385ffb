"""Jobs that call empty steps on one worker, beside DBOS, and the time that a later run needs to pass them."""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from bench import venvs
from bench.features.streams import Rounds, statements
from bench.features.workers import running
from bench.figures import in_turn, spread
from bench.rig import MeasurementFailed
from bench.servers import Servers, dibs_url
from bench.system import Store


class Contender(NamedTuple):
    store: Store
    module: str = "bench.apps.calls_dibs"
    worker: str = "dibs worker bench.apps.calls_dibs:app -p 1 -c 64"
    requirements: tuple[str, ...] = ()
    connections: int = 0


class Case(NamedTuple):
    jobs: int
    steps: int
    kind: str


_DBOS = Contender(Store.POSTGRESQL, "bench.apps.calls_dbos", "bench.apps.calls_dbos", ("dbos",), 5)
CONTENDERS = {
    "dibs": Contender(Store.SQLITE),
    "dibs-postgresql": Contender(Store.POSTGRESQL),
    "dibs-rabbitmq": Contender(Store.RABBITMQ),
    "dbos": _DBOS,
    "dbos-2": _DBOS._replace(connections=2),
    "dbos-20": _DBOS._replace(connections=20),
}
CASES = {
    "alone": Case(1, 200, "sync"),
    "alone-async": Case(1, 200, "async"),
    "fifty": Case(50, 20, "sync"),
    "fifty-async": Case(50, 20, "async"),
    "resume-1000": Case(1, 1_000, "resume"),
    "resume-10000": Case(1, 10_000, "resume"),
}
RATE, STATEMENTS, RESUMING = "steps a second", "statements a step", "ms to resume"
#: Seconds that a measurement may take.
_PATIENCE = 300


def measure(contender: Contender, case: Case, servers: Servers, folder: Path) -> dict[str, float]:
    """Return the figures from just before the first step until just after the last one."""
    python = str(venvs.interpreter(contender.requirements, Path(".bench", "venvs").absolute()))
    store, server, own = contender.store, servers.get(contender.store), tempfile.mkdtemp(dir=folder)
    place = server.fresh(Path(own))
    environment = {"BENCH_URL": dibs_url(store, place), "BENCH_FOLDER": own, "XDG_CACHE_HOME": own}
    environment |= {"BENCH_TOKENS_PER_WRITE": "1", "BENCH_CONNECTIONS": str(contender.connections)}
    command = [python, "-m", contender.module, *map(str, case)]
    with (
        running([python, "-m", *contender.worker.split()], environment) as worker,
        subprocess.Popen(command, env=os.environ | environment, stdout=subprocess.PIPE, text=True) as caller,
    ):
        assert caller.stdout is not None
        limit = threading.Timer(_PATIENCE, caller.kill)
        limit.start()
        try:
            lines = [(line, statements(place) if store is Store.POSTGRESQL else 0) for line in caller.stdout]
        finally:
            limit.cancel()
            caller.kill()
        if len(lines) != 2:
            raise MeasurementFailed(f"The jobs failed or took too long. The worker said: {worker.output}")
    server.release(place)
    (_, before), (seconds, after) = lines
    if case.kind == "resume":
        return {RESUMING: 1000 * float(seconds)}
    steps = case.jobs * case.steps
    return {RATE: steps / float(seconds), **({STATEMENTS: (after - before) / steps} if after else {})}


def table(found: Mapping[str, Rounds], systems: list[str]) -> Iterator[str]:
    """Yield the lines of a Markdown table, with the median and the range of each figure."""
    yield f"| | {' | '.join(systems)} |"
    yield "|---|" + "--:|" * len(systems)
    for title, rounds in found.items():
        for name in max(rounds.values(), key=len):
            digits = 2 if name == STATEMENTS else 0
            cells = [spread(rounds[each][name], digits) if name in rounds[each] else "" for each in systems]
            yield f"| {title}: {name} | {' | '.join(cells)} |"


def verdicts(found: Mapping[str, Rounds]) -> Iterator[str]:
    """Yield a line for each target of PostgreSQL that was measured. DBOS counts with its best case and setting."""
    theirs = [
        statistics.median(figures[RATE])
        for title, rounds in found.items()
        for system, figures in rounds.items()
        if title.startswith("fifty") and system.startswith("dbos")
    ]
    for title, rounds in found.items():
        if STATEMENTS not in (ours := rounds.get("dibs-postgresql", {})):
            continue
        most, count = 0.6 if title.startswith("fifty") else 1.1, statistics.median(ours[STATEMENTS])
        yield f"{title}: {count:.2f} {STATEMENTS}. The target of at most {most} is {_word(is_met=count <= most)}."
        if theirs and title.startswith("fifty"):
            ratio = statistics.median(ours[RATE]) / max(theirs)
            yield f"{title}: {ratio:.2f} times the best of DBOS. The target of 2 is {_word(is_met=ratio >= 2)}."


def _word(*, is_met: bool) -> str:
    return "met" if is_met else "MISSED"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=CONTENDERS, default=list(CONTENDERS))
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help=f"default: all. {CASES}")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be above 0")
    found: dict[str, dict[str, dict[str, list[float]]]] = {
        title: {system: {} for system in options.systems} for title in options.cases
    }
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(Servers(Path(folder), shared_preload_libraries="pg_stat_statements")) as servers,
    ):
        for turn in range(options.rounds):
            for title, rounds in found.items():
                for system in in_turn(list(rounds), turn):
                    if CASES[title].kind == "resume" and system.startswith("dbos"):
                        continue
                    figures = measure(CONTENDERS[system], CASES[title], servers, Path(folder))
                    for name, value in figures.items():
                        rounds[system].setdefault(name, []).append(value)
                    values = " ".join(f"{value:,.2f}" for value in figures.values())
                    print(f"round {turn + 1}, {title}, {system}: {values}", file=sys.stderr)
    print(*table(found, options.systems), "", *verdicts(found), sep="\n")


if __name__ == "__main__":
    main()
