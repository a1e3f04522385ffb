"""The same app with coroutines. It chooses its loop as the manual says, if the test asks for that."""

import asyncio
import os
import sys
from pathlib import Path

from tests.platforms.executor_tasks import app

if sys.platform == "win32" and os.environ.get("LOOP") == "selector":
    asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())


@app.task(name="wait")
async def wait(name: str) -> None:
    Path(name).touch()
    await asyncio.sleep(600)


@app.task(name="use_loop", retries=0)
async def use_loop() -> int:
    """Use the feature that the other loop of Windows lacks."""
    if os.environ["LOOP"] == "selector":  # psycopg makes the same check
        return 5 * isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop)
    return await (await asyncio.create_subprocess_exec(sys.executable, "-S", "-c", "raise SystemExit(5)")).wait()
