"""PgQueuer on one asyncpg connection. Run as a program, it is the worker; the argument 1 means one job at a time."""

import asyncio
import json
import os
import sys
from collections.abc import Sequence

import asyncpg
from pgqueuer import AsyncpgDriver, Job, Queries, QueueManager
from uvloop import new_event_loop

from bench import job

_connection: asyncpg.Connection
_queries: Queries


async def astart() -> None:
    """Connect, and create the tables unless they exist."""
    global _connection, _queries  # noqa: PLW0603
    _connection = await asyncpg.connect(os.environ["BENCH_URL"])
    _queries = Queries(AsyncpgDriver(_connection))
    async with _connection.transaction():
        await _connection.execute("SELECT pg_advisory_xact_lock(1)")  # a worker and a producer start together
        if not await _connection.fetchval("SELECT to_regclass('pgqueuer')"):
            await _queries.install()


async def astop() -> None:
    """Close the connection."""
    await _connection.close()


async def aenqueue(number: int, seconds: float, padding: str) -> None:
    """Enqueue one job."""
    await _queries.enqueue("run", json.dumps([number, seconds, padding]).encode())


async def aenqueue_many(calls: Sequence[tuple[int, float, str]]) -> None:
    """Enqueue many jobs at once."""
    await _queries.enqueue(["run"] * len(calls), [json.dumps(call).encode() for call in calls], [0] * len(calls))


async def _work(concurrency: int) -> None:
    await astart()
    await _connection.execute("SET synchronous_commit = off")  # as the other workers on PostgreSQL
    manager = QueueManager(_queries)

    async def run(each: Job) -> int:
        return await job.arun(*json.loads(each.payload))

    if concurrency > 1:
        manager.entrypoint("run")(run)
        await manager.run(batch_size=500)
        return
    turn = asyncio.Lock()  # its lowest limit for one worker is two jobs

    @manager.entrypoint("run")
    async def run_alone(each: Job) -> int:
        async with turn:
            return await run(each)

    await manager.run(batch_size=1, max_concurrent_tasks=2)


if __name__ == "__main__":
    asyncio.Runner(loop_factory=new_event_loop).run(_work(int(sys.argv[1])))
