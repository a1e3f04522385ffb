"""Empty steps on DBOS, with the settings of `tokens_dbos.py`. With arguments, the program orders workflows."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable

from dbos import DBOS

from bench.apps.calls import measure
from bench.apps.tokens_dbos import ANSWERS, ORDERS, launch


@DBOS.step()
def empty(number: int) -> None: ...


@DBOS.step()
async def aempty(number: int) -> None: ...


@DBOS.workflow()
def call(steps: int, begin: float) -> float:
    """Call the steps from this time on."""
    time.sleep(max(0.0, begin - time.monotonic()))
    for number in range(steps):
        empty(number)
    ENDS.append(time.monotonic())
    return ENDS[-1]


@DBOS.workflow()
async def acall(steps: int, begin: float) -> float:
    """Do as `call`."""
    await asyncio.sleep(begin - time.monotonic())
    for number in range(steps):
        await aempty(number)
    ENDS.append(time.monotonic())
    return ENDS[-1]


#: The ends of the present order. Asking DBOS for the results would add statements.
ENDS: list[float] = []


async def serve() -> None:
    """Start the workflows of each order, and answer when all have ended."""
    while True:
        jobs, steps, begin, is_async = json.loads(await asyncio.to_thread(ORDERS.read_text))
        ENDS.clear()
        for _ in range(jobs):
            if is_async:
                await DBOS.start_workflow_async(acall, steps, begin)
            else:
                await asyncio.to_thread(DBOS.start_workflow, call, steps, begin)
        while len(ENDS) < jobs:
            await asyncio.sleep(0.05)
        await asyncio.to_thread(ANSWERS.write_text, json.dumps(ENDS))


def start(jobs: int, steps: int, begin: float, is_async: bool) -> Callable[[], list[float]]:
    """Have the other process start the workflows."""
    while not ORDERS.exists():
        time.sleep(0.05)
    ORDERS.write_text(json.dumps([jobs, steps, begin, is_async]))
    return lambda: json.loads(ANSWERS.read_text())


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(start)
    else:
        launch()
        asyncio.run(serve())
