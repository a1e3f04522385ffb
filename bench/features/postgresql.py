"""PostgreSQL under strain: `python -m bench.features.postgresql snapshot | million | steady | trigger`.

Each scenario has a database of its own and one worker of eight slots. Each job keeps a result of its own.
"""

import argparse
import os
import statistics
import time
import timeit
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from bench.features.workers import dibs_worker
from bench.servers import PostgreSQL
from dibs import Dibs, Job, Limit, Task, Unique

_BATCH, _PATIENCE = 5000, 900
#: The jobs of one reading: in a backlog, and one after the other.
_BACKLOG, _SINGLES = 10_000, 300
#: The readings of `steady`, and the calls per second with which it enqueues.
_READINGS, _CALLS = 30, 10
_STORED = """
SELECT (SELECT count(*) FROM dibs.dibs_jobs), sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables
"""
_TRIGGER = """
CREATE TABLE documents AS SELECT id, 0 AS version FROM generate_series(1, {rows}) AS id;
CREATE FUNCTION changed() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM dibs.dibs_enqueue({task}, jsonb_build_object('number', NEW.id, 'key', 0));
    RETURN NULL;
END $$;
CREATE TRIGGER changed AFTER UPDATE ON documents FOR EACH ROW EXECUTE FUNCTION changed();
"""

app = Dibs()


def work(number: int, key: int) -> tuple[int, float]:  # noqa: ARG001
    return number, time.monotonic()


Work = Task[..., Any, Any]
plain = app.task(name="plain")(work)
limited = app.task(name="limited", limit=Limit("pair", running=2).by("key"))(work)
debounced = app.task(name="debounced", unique=Unique(by="number", debounce=5))(work)
ordered = app.task(name="ordered", limit=Limit("line", ordered=True).by("key"))(work)
combined = app.task(name="combined", limit=Limit("line", ordered=True).by("key"), fair="key", tags="number")(work)


def snapshot(database: Callable[[], str], scale: float) -> None:
    """Print the processor time per job before and after 100,000 jobs, while another session holds a snapshot."""
    print("Processor time of the whole machine per job, in µs. Target: a ratio of at most 1.5.")
    for name, task, delay in (("plain", plain, 0.0), ("delayed", plain, 0.02), ("limited", limited, 0.0)):
        url = database()
        with _worker(), psycopg.connect(url) as holder:
            _run(task, delay, _BATCH)
            holder.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
            holder.execute("SELECT pg_current_xact_id()")
            before = _costs(task, delay, scale)
            _run(task, delay, int(100_000 * scale))
            after = _costs(task, delay, scale)
        for how, first, last in zip(("in a backlog", "one by one"), before, after, strict=True):
            print(f"{name:8} {how:13} {first:8.0f} {last:8.0f}   ratio {last / first:.2f}", flush=True)


def million(database: Callable[[], str], scale: float) -> None:
    """Print the drain rate and the time of the first pages, with and without a million waiting and finished jobs."""
    many, sample = int(1_000_000 * scale), int(50_000 * scale)
    database()
    alone = sample / _drain_seconds(_fill(plain, 0, sample))
    database()
    with _worker():
        _run(plain, 0, many)
    ends = _fill(plain, 0, sample)
    _fill(plain, 0, many)
    lists: dict[str, Callable[[], object]] = {"queues": app.control.queues, "jobs": app.jobs}
    for status in ("ready", "delayed", "running", "done", "dead", "cancelled"):
        lists[f"{status} jobs"] = partial(app.jobs, status=status)
    for name, read in lists.items():
        print(f"{name:15} {1000 * timeit.timeit(read, number=1):6.0f} ms (target: 1,000)", flush=True)
    crowded = sample / _drain_seconds(ends)
    print(f"{alone:,.0f} jobs/s alone, {crowded:,.0f} among millions: {crowded / alone:.2f} (target: 0.8)")


def steady(database: Callable[[], str], scale: float, *, rate: int, keep: float, minutes: float) -> None:
    """Enqueue jobs in bulk at a steady rate. Print the rate that was reached, and what the tables hold."""
    url, brief = database(), plain.using(keep=keep)
    calls, size = max(1, round(minutes * scale * 60 * _CALLS / _READINGS)), max(1, rate // _CALLS)
    with _worker(), psycopg.connect(url, autocommit=True) as connection:
        _run(plain, 0, 1)
        start = time.monotonic()
        for _ in range(_READINGS):
            began = time.monotonic()
            for call in range(1, calls + 1):
                jobs = app.enqueue_many(brief.prepare(number, 0) for number in range(size))
                time.sleep(max(0.0, began + call / _CALLS - time.monotonic()))
            stopped = time.monotonic()
            ended = max(jobs[-1].result(_PATIENCE)[1], stopped)
            ((stored, stored_bytes),) = connection.execute(_STORED).fetchall()
            print(
                f"{ended - start:4.0f} s: {calls * size / (ended - began):6,.0f} jobs/s, {stored:9,} jobs stored, "
                f"tables and indexes {stored_bytes / 1e6:6.1f} MB",
                flush=True,
            )


def trigger(database: Callable[[], str], scale: float) -> None:
    """Print the time per row of one UPDATE whose trigger enqueues a job for each, with the commit. No worker runs."""
    print("The median of three rounds, in ms per row. Target: at most 0.35, and no more for the larger UPDATE.")
    for task in (plain, debounced, ordered, combined):
        sizes = int(10_000 * scale), int(100_000 * scale)
        rounds = [[_update_seconds(database(), task, rows) / rows for rows in sizes] for _ in range(3)]
        for rows, seconds in zip(sizes, zip(*rounds, strict=True), strict=True):
            print(f"{task.name:10} {rows:7,} rows: {1000 * statistics.median(seconds):.3f}", flush=True)


def main() -> None:
    """Run one scenario on a private server."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario", choices=("snapshot", "million", "steady", "trigger"))
    parser.add_argument("--quick", action="store_true", help="a tenth of the jobs and of the time")
    parser.add_argument("--rate", type=int, default=500, help="steady: jobs per second (%(default)s)")
    parser.add_argument("--keep", type=float, default=120, help="steady: seconds that a job is kept (%(default)s)")
    parser.add_argument("--minutes", type=float, default=30, help="steady: its duration (%(default)s)")
    options = parser.parse_args()
    at_rate = partial(steady, rate=options.rate, keep=options.keep, minutes=options.minutes)
    scenarios = {"snapshot": snapshot, "million": million, "steady": at_rate, "trigger": trigger}
    with closing(PostgreSQL()) as server, closing(app):

        def database() -> str:
            app.use(server.fresh(Path()))
            return app.url

        scenarios[options.scenario](database, 0.1 if options.quick else 1.0)


def _worker() -> AbstractContextManager[object]:
    return dibs_worker("bench.features.postgresql:app", app.url)


def _fill(task: Work, delay: float, count: int) -> list[Job[tuple[int, float]]]:
    """Enqueue jobs, and return the first and the last."""
    call, ends = task.using(delay=delay or None), []
    for first in range(0, count, _BATCH):
        jobs = app.enqueue_many(call.prepare(n, n % 1000) for n in range(first, min(count, first + _BATCH)))
        ends = [(ends or jobs)[0], jobs[-1]]
    return ends


def _run(task: Work, delay: float, count: int) -> None:
    _fill(task, delay, count)[-1].result(_PATIENCE)


def _drain_seconds(ends: list[Job[tuple[int, float]]]) -> float:
    """Start a worker, and return the time between the runs of these two jobs."""
    with _worker():
        (_, last), (_, first) = (job.result(_PATIENCE) for job in reversed(ends))
    return last - first


def _update_seconds(url: str, task: Work, rows: int) -> float:
    app.drain()  # stores the tasks' options
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(sql.SQL(_TRIGGER).format(rows=rows, task=task.name))
        seconds = timeit.timeit(lambda: connection.execute("UPDATE documents SET version = 1"), number=1)
        ((stored, _),) = connection.execute(_STORED).fetchall()
    if stored != rows:
        raise RuntimeError(f"{rows} rows have left {stored} jobs.")
    return seconds


def _costs(task: Work, delay: float, scale: float) -> tuple[float, float]:
    backlog, singles = int(_BACKLOG * scale), int(_SINGLES * scale)
    start = _busy_microseconds()
    _run(task, delay, backlog)
    middle = _busy_microseconds()
    for _ in range(singles):
        _run(task, delay, 1)
    return (middle - start) / backlog, (_busy_microseconds() - middle) / singles


def _busy_microseconds() -> float:
    user, nice, system, _idle, _waiting, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) * 1e6 / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
