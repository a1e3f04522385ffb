"""The threads and memory of 1,000 watchers: `python -m bench.features.watchers [--quick]`. Quick is SQLite only."""

import asyncio
import resource
import sys
import tempfile
import threading
import time
from contextlib import closing
from pathlib import Path

from dibs import Dibs, Job
from tests.support.rabbit_node import Node

_WATCHERS, _SECONDS = 1000, 3


def main() -> None:
    """Measure on each broker."""
    print("Target: 1 thread, under 20 MB.")
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(_measure("SQLite", f"sqlite:///{folder}/dibs.db"))
        if "--quick" not in sys.argv:
            with Node(Path(folder)) as node:
                node.start()
                asyncio.run(_measure("RabbitMQ", f"{node.url}?index={folder}/index.db"))


async def _measure(name: str, url: str) -> None:
    with closing(Dibs(url)) as app:
        task = app.task(name="work")(lambda: None)
        jobs = app.enqueue_many(task.prepare() for _ in range(_WATCHERS))
        app.jobs()  # opens the connections that every reader needs
        threads, memory = threading.active_count(), _megabytes()
        watching = asyncio.gather(*map(_last_status, jobs))
        await asyncio.sleep(1)
        start = time.process_time()
        await asyncio.sleep(_SECONDS)
        load = (time.process_time() - start) / _SECONDS
        print(f"{name}: {threading.active_count() - threads} thread, {_megabytes() - memory:.1f} MB, {load:.1%} CPU")
        await asyncio.to_thread(app.drain)
        assert await asyncio.wait_for(watching, 60) == ["done"] * _WATCHERS


async def _last_status(job: Job[None]) -> str:
    return [info.status async for info in job.watch()][-1]


def _megabytes() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 1e6


if __name__ == "__main__":
    main()
