"""Procrastinate on psycopg's async pool. Run as a program, it is the worker, with that many jobs at a time."""

import asyncio
import os
import sys
from collections.abc import Sequence

import psycopg
from procrastinate import App, PsycopgConnector

from bench import job

app = App(connector=PsycopgConnector(conninfo=os.environ["BENCH_URL"]))
run = app.task(name="run")(job.arun)


async def astart() -> None:
    """Create the tables unless they exist, and connect."""
    with psycopg.connect(os.environ["BENCH_URL"]) as connection:
        connection.execute("SELECT pg_advisory_xact_lock(1)")  # a worker and a producer start together
        if connection.execute("SELECT to_regclass('procrastinate_jobs')").fetchone() == (None,):
            connection.execute(app.schema_manager.get_schema())
    await app.open_async()


async def astop() -> None:
    """Close the pool."""
    await app.close_async()


async def aenqueue(number: int, seconds: float, padding: str) -> None:
    """Enqueue one job."""
    await run.defer_async(number=number, seconds=seconds, padding=padding)


async def aenqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Enqueue many jobs at once."""
    await run.batch_defer_async(*(dict(zip(("number", "seconds", "padding"), call, strict=True)) for call in calls))


async def _work(concurrency: int) -> None:
    await astart()
    await app.run_worker_async(concurrency=concurrency)


if __name__ == "__main__":
    asyncio.run(_work(int(sys.argv[1])))
