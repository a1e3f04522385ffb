"""Jobs that write 50 tokens a second on one worker, and their readers in one other process, beside DBOS."""

import argparse
import json
import os
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import psycopg

from bench import venvs
from bench.apps.tokens import GAP
from bench.features.limits import disk_bytes
from bench.features.workers import running
from bench.figures import in_turn, spread
from bench.rig import MeasurementFailed
from bench.servers import Servers, database_bytes, dibs_url
from bench.system import Store


class Contender(NamedTuple):
    store: Store
    module: str = "bench.apps.tokens_dibs"
    writer: str = "dibs worker bench.apps.tokens_dibs:app -p 1 -c 128"
    requirements: tuple[str, ...] = ()
    tokens_per_write: int = 1


class Case(NamedTuple):
    jobs: int = 100
    readers: int = 100
    tokens: int = 250


_DBOS = Contender(Store.POSTGRESQL, "bench.apps.tokens_dbos", "bench.apps.tokens_dbos", ("dbos",), 5)
CONTENDERS = {
    "dibs": Contender(Store.SQLITE),
    "dibs-postgresql": Contender(Store.POSTGRESQL),
    "dibs-rabbitmq": Contender(Store.RABBITMQ),
    "dbos": _DBOS,
    "dbos-10": _DBOS._replace(tokens_per_write=10),
}
CASES = {
    "usual": Case(),
    "alone": Case(1, 1),
    "few": Case(30, 30),
    "crowd": Case(readers=1000),
    "long": Case(tokens=2500),
}
STATEMENTS, PROCESSOR, LAG = "Statements a second", "Processor seconds", "Median lag, ms"
#: Seconds that a measurement may take beyond the time of its tokens.
_PATIENCE = 300
_COUNT = """
SELECT coalesce(sum(calls), 0) FROM pg_stat_statements JOIN pg_database ON dbid = oid
WHERE datname = current_database()
"""

#: Each figure's value in each round, by system.
Rounds = Mapping[str, Mapping[str, list[float]]]


def statements(url: str) -> int:
    """Return the statements of all clients so far, with their BEGIN and COMMIT."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
        ((count,),) = connection.execute(_COUNT).fetchall()
    return int(count)


def stored_bytes(store: Store, place: str, servers: Path) -> int:
    """Return the size of the database, or of all of RabbitMQ's ledgers."""
    if store is Store.SQLITE:
        with closing(sqlite3.connect(place)) as file:
            ((size,),) = file.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
        return int(size)
    return database_bytes(place) if store is Store.POSTGRESQL else sum(map(disk_bytes, servers.glob("**/stream")))


def measure(contender: Contender, case: Case, servers: Servers, folder: Path) -> dict[str, float]:
    """Return the figures from just before the first token until the last reader has ended."""
    python = str(venvs.interpreter(contender.requirements, Path(".bench", "venvs").absolute()))
    store, server, own = contender.store, servers.get(contender.store), tempfile.mkdtemp(dir=folder)
    place = server.fresh(Path(own))
    environment = {"BENCH_URL": dibs_url(store, place), "BENCH_FOLDER": own, "XDG_CACHE_HOME": own}
    environment["BENCH_TOKENS_PER_WRITE"] = str(contender.tokens_per_write)
    command = [python, "-m", contender.module, *map(str, case)]
    with (
        running([python, "-m", *contender.writer.split()], environment) as writer,
        subprocess.Popen(command, env=os.environ | environment, stdout=subprocess.PIPE, text=True) as reader,
    ):

        def next_line() -> str:
            assert reader.stdout is not None
            if not (line := reader.stdout.readline()):
                raise MeasurementFailed(f"The readers failed or took too long. The writer said: {writer.output}")
            return line

        def counters() -> list[float]:
            next_line()
            count = statements(place) if store is Store.POSTGRESQL else 0
            size_bytes = stored_bytes(store, place, folder)
            return [time.monotonic(), count, size_bytes, writer.cpu_seconds(), server.cpu_seconds()]

        limit = threading.Timer(case.tokens * GAP + _PATIENCE, reader.kill)
        limit.start()
        try:
            before, after = counters(), counters()
            reading, median, p99 = json.loads(next_line())
        finally:
            limit.cancel()
            reader.kill()
    server.release(place)
    seconds, count, size_bytes, writing, serving = (late - early for early, late in zip(before, after, strict=True))
    return {
        **({STATEMENTS: count / seconds} if store is Store.POSTGRESQL else {}),
        PROCESSOR: writing + reading + serving,
        "Seconds of the writer": writing,
        "Seconds of the readers": reading,
        "Seconds of the server": serving,
        LAG: 1000 * median,
        "99th percentile, ms": 1000 * p99,
        "Stored for a job, kB": size_bytes / case.jobs / 1000,
    }


def table(title: str, rounds: Rounds) -> Iterator[str]:
    """Yield the lines of a Markdown table, with the median and the range of each figure."""
    yield f"| {title} | {' | '.join(rounds)} |"
    yield "|---|" + "--:|" * len(rounds)
    for name in max(rounds.values(), key=len):
        digits = 2 if "seconds" in name.lower() else 0
        cells = [spread(each[name], digits) if name in each else "" for each in rounds.values()]
        yield f"| {name} | {' | '.join(cells)} |"


def verdicts(usual: Rounds) -> Iterator[str]:
    """Yield a line for each target of PostgreSQL that was measured. A ratio compares round by round."""
    ours, theirs = usual.get("dibs-postgresql"), usual.get("dbos")
    targets = [] if ours is None else [(STATEMENTS, ours[STATEMENTS], 200.0)]
    if ours is not None and theirs is not None:
        for name, most in ((PROCESSOR, 1 / 3), (LAG, 1.2)):
            ratios = [one / other for one, other in zip(ours[name], theirs[name], strict=True)]
            targets.append((f"{name}, against DBOS", ratios, most))
    for name, values, most in targets:
        verdict = "met" if statistics.median(values) <= most else "MISSED"
        yield f"{name}: {spread(values, 2)}. The target of at most {most:.3g} is {verdict}."


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", nargs="+", choices=CONTENDERS, default=list(CONTENDERS))
    parser.add_argument("--cases", nargs="+", choices=CASES, default=["usual"], help=f"default: usual. {CASES}")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs, readers and tokens")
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
                case = Case(*(max(1, size // 10) for size in CASES[title])) if options.quick else CASES[title]
                for system in in_turn(list(rounds), turn):
                    figures = measure(CONTENDERS[system], case, servers, Path(folder))
                    for name, value in figures.items():
                        rounds[system].setdefault(name, []).append(value)
                    values = " ".join(f"{value:,.2f}" for value in figures.values())
                    print(f"round {turn + 1}, {title}, {system}: {values}", file=sys.stderr)
    for title, rounds in found.items():
        print(*table(title, rounds), "", sep="\n")
    print(*verdicts(found.get("usual", {})), sep="\n")


if __name__ == "__main__":
    main()
