"""The work of `bench.features.flows` as a chord and a chain of Celery."""

import os
import statistics
import sys
import time
from itertools import pairwise

from celery import chain, chord

from bench.apps.celery import app

app.conf.update(result_backend=os.environ["BENCH_RESULTS"], task_ignore_result=False)
_PATIENCE = 600


@app.task(name="member")
def member(number: int) -> tuple[int, float]:
    """Return a result of its own."""
    return number, time.monotonic()


@app.task(name="callback")
def callback(results: list[tuple[int, float]]) -> float:
    """Return the seconds since the first member ran."""
    return time.monotonic() - min(ran for _, ran in results)


@app.task(name="link")
def link(times: list[float]) -> list[float]:
    """Add the time of this step."""
    return [*times, time.monotonic()]


def main(count: int, steps: int) -> None:
    """Print the figures."""
    times = chain(link.s([]), *(link.s() for _ in range(steps)))().get(_PATIENCE)
    print(f"Celery, step of a chain: {1000 * statistics.median(b - a for a, b in pairwise(times)):.1f} ms")
    began = time.monotonic()
    seconds = chord(member.s(number) for number in range(count))(callback.s()).get(_PATIENCE)
    print(f"Celery, chord: {count / seconds:,.0f} jobs/s; from enqueue to result: {time.monotonic() - began:.2f} s")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
