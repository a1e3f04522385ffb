"""The same app with a coroutine, so that its executors run an event loop."""

import asyncio

from tests.platforms.journey_tasks import app


@app.task(name="nap")
async def nap() -> str:
    await asyncio.sleep(0.01)
    return "slept"
