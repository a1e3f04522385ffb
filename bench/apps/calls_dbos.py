"""Empty steps on DBOS, with the settings of `tokens_dbos.py`. With arguments, the program orders workflows."""

import asyncio
import json
import sys
import time

from dbos import DBOS

from bench.apps.calls import measure, note_end
from bench.apps.tokens_dbos import ANSWERS, ORDERS, launch


@DBOS.step()
def empty(number: int) -> None: ...


@DBOS.step()
async def aempty(number: int) -> None: ...


@DBOS.workflow()
def call(steps: int, begin: float) -> None:
    """Call the steps from this time on."""
    time.sleep(max(0.0, begin - time.monotonic()))
    for number in range(steps):
        empty(number)
    note_end()


@DBOS.workflow()
async def acall(steps: int, begin: float) -> None:
    """Do as `call`."""
    await asyncio.sleep(begin - time.monotonic())
    for number in range(steps):
        await aempty(number)
    note_end()


async def serve() -> None:
    """Start the workflows of each order."""
    while True:
        jobs, steps, begin, is_async = json.loads(await asyncio.to_thread(ORDERS.read_text))
        for _ in range(jobs):
            if is_async:
                await DBOS.start_workflow_async(acall, steps, begin)
            else:
                await asyncio.to_thread(DBOS.start_workflow, call, steps, begin)
        await asyncio.to_thread(ANSWERS.write_text, "started")


def start(jobs: int, steps: int, begin: float, is_async: bool) -> None:
    """Have the other process start the workflows."""
    while not ORDERS.exists():
        time.sleep(0.05)
    ORDERS.write_text(json.dumps([jobs, steps, begin, is_async]))
    ANSWERS.read_text()


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(start)
    else:
        launch()
        asyncio.run(serve())
