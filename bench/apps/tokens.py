"""The model and the readers of `bench.features.streams`, for every system. Times are those of the monotonic clock."""

import asyncio
import json
import random
import statistics
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence

from bench.figures import percentile

#: Seconds between two tokens of a job, and between the first tokens of all jobs.
GAP, _SPREAD = 0.02, 0.1
#: The warm-up has at most so many jobs, of so many tokens.
_WARM_JOBS, _WARM_TOKENS = 30, 10

#: Starts a job for each time of a first token, with a number of tokens. Returns their ids.
Start = Callable[[Sequence[float], int], list[str]]
#: Yields the tokens of a job, as they arrive together.
Read = Callable[[str], AsyncIterator[list[str]]]


def model(first: float, count: int) -> Iterator[tuple[float, str]]:
    """Yield each token, after the time at which it is due."""
    for number in range(count):
        yield first + number * GAP, f"{number % 1000:3} "


def lags(arrivals: Sequence[tuple[float, list[str]]], first: float, count: int) -> list[float]:
    """Return the seconds by which each token came after it was due.

    Raises:
        ValueError: the tokens are not those of the model.
    """
    seen = [(moment, token) for moment, tokens in arrivals for token in tokens]
    written = list(model(first, count))
    if [token for _, token in seen] != [token for _, token in written]:
        raise ValueError(f"A reader got {len(seen)} tokens that are not the {count} of its job.")
    return [moment - due for (moment, _), (due, _) in zip(seen, written, strict=True)]


async def _follow(read: Read, job_id: str) -> list[tuple[float, list[str]]]:
    return [(time.monotonic(), tokens) async for tokens in read(job_id)]


async def _measure(start: Start, read: Read, jobs: int, readers: int, count: int) -> None:
    warm = await asyncio.to_thread(start, [time.monotonic() + 0.5] * min(jobs, _WARM_JOBS), _WARM_TOKENS)
    await asyncio.gather(*(_follow(read, job_id) for job_id in warm))
    begin = time.monotonic() + 0.5 + 0.01 * jobs + 0.001 * readers  # until then, jobs start and readers connect
    firsts = [begin + random.uniform(0, _SPREAD) for _ in range(jobs)]
    ids = await asyncio.to_thread(start, firsts, count)
    reading = asyncio.gather(*(_follow(read, ids[reader % jobs]) for reader in range(readers)))
    await asyncio.sleep(begin - _SPREAD - time.monotonic())
    print("begun", flush=True)
    used = time.process_time()
    arrivals = await reading
    used = time.process_time() - used
    print("ended", flush=True)
    found = [lag for reader, each in enumerate(arrivals) for lag in lags(each, firsts[reader % jobs], count)]
    print(json.dumps([used, statistics.median(found), percentile(found, 99)]), flush=True)


def measure(start: Start, read: Read) -> None:
    """Run the jobs, readers and tokens of the command line. Print the processor time, and the median and p99 lag."""
    asyncio.run(_measure(start, read, *map(int, sys.argv[1:])))
