"""The same app with coroutines."""

import asyncio
import sys
import threading
from pathlib import Path

from tests.platforms.executor_tasks import app


@app.task(name="wait")
async def wait(name: str) -> None:
    Path(name).touch()
    await asyncio.sleep(600)


@app.task(name="start_process", retries=0)
async def start_process() -> int:
    return await (await asyncio.create_subprocess_exec(sys.executable, "-S", "-c", "raise SystemExit(5)")).wait()


@app.task(name="has_selector")
async def has_selector() -> bool:
    return isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop)


@app.task(name="is_on_main_thread")
def is_on_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


@app.task(name="ask", retries=0)
async def ask(url: str) -> int:
    import psycopg

    async with await psycopg.AsyncConnection.connect(url) as connection:
        return (await (await connection.execute("SELECT 6 * 7")).fetchone())[0]
