"""Empty steps on dibs. As a program, it enqueues the jobs."""

import asyncio
import os
import sys
import time

from bench.apps.calls import measure, note_end
from dibs import Dibs, Snooze, current_job, step

app = Dibs(os.environ["BENCH_URL"])


@step(name="empty")
def empty(number: int) -> None: ...


@step(name="aempty")
async def aempty(number: int) -> None: ...


@app.task(name="call")
def call(steps: int, begin: float) -> None:
    """Call the steps from this time on."""
    time.sleep(max(0.0, begin - time.monotonic()))
    for number in range(steps):
        empty(number)
    note_end()


@app.task(name="acall")
async def acall(steps: int, begin: float) -> None:
    """Do as `call`."""
    await asyncio.sleep(begin - time.monotonic())
    for number in range(steps):
        await aempty(number)
    note_end()


@app.task(name="resume")
def resume(steps: int) -> float:
    """Save the steps, and return the seconds that a second run takes to pass them."""
    began = time.monotonic()
    call(steps, 0.0)
    if not current_job().snoozes:
        raise Snooze(0)
    return time.monotonic() - began


def start(jobs: int, steps: int, begin: float, is_async: bool) -> None:
    """Enqueue the jobs."""
    task = acall if is_async else call
    app.enqueue_many(task.prepare(steps, begin) for _ in range(jobs))


if __name__ == "__main__":
    if sys.argv[3] == "resume":
        resume.enqueue(20).result()
        print("begun", resume.enqueue(int(sys.argv[2])).result(), sep="\n", flush=True)
    else:
        measure(start)
