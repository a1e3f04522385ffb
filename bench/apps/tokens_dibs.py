"""Streams of tokens on dibs. As a program, it enqueues the jobs and reads them."""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Sequence

from bench.apps.tokens import measure, model
from dibs import Dibs, Stream

app = Dibs(os.environ["BENCH_URL"])
TOKENS = Stream[str]("tokens")


@app.task(name="answer")
async def answer(first: float, count: int) -> None:
    """Write each token when it is due."""
    for due, token in model(first, count):
        await asyncio.sleep(due - time.monotonic())
        TOKENS.write(token)


def start(firsts: Sequence[float], count: int) -> list[str]:
    """Enqueue the jobs."""
    return [job.id for job in app.enqueue_many(answer.prepare(first, count) for first in firsts)]


async def read(job_id: str) -> AsyncIterator[list[str]]:
    """Yield the items of each chunk."""
    async for chunk in await app.job(job_id).astream(TOKENS):
        yield chunk.items


if __name__ == "__main__":
    measure(start, read)
