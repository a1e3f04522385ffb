"""The processor time of a save, in a tight loop and every 5 ms, and the writes per second, on each broker.

The time is that of the worker with its executor, and that of the server. For a save every 5 ms, the time of the same
loop without saves is subtracted. The writes are the values that a reader sees in a further tight loop.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from bench.features.workers import dibs_worker
from bench.system import Store
from dibs import Checkpoint, Dibs

STORES = (Store.SQLITE, Store.POSTGRESQL, Store.RABBITMQ)
PAUSE = 0.005

app = Dibs()


@app.task(name="loop")
def loop(seconds: float, pause: float, *, saves: bool = True, last: Checkpoint[int] = Checkpoint(0)) -> int:
    """Return the number of turns."""
    end, count = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        count += 1
        if pause:
            time.sleep(pause)
        if saves:
            last.save(count)
    return count


def turn_us(clocks: list[Callable[[], float]], seconds: float, pause: float, *, saves: bool = True) -> list[float]:
    """Return the microseconds of one turn on each clock."""
    before = [clock() for clock in clocks]
    job = loop.enqueue(seconds, pause, saves=saves)
    time.sleep(seconds)  # waiting for the result would cost the server time
    count = job.result(seconds + 60)
    return [(clock() - start) * 1e6 / count for clock, start in zip(clocks, before, strict=True)]


def writes_per_second(seconds: float) -> float:
    job, seen = loop.enqueue(seconds, 0), set()
    while (info := job.info()).status in {"ready", "running"}:
        seen.update(info.checkpoints.values())
        time.sleep(0.02)
    return len(seen) / seconds


def main() -> None:
    from bench.servers import Servers  # noqa: PLC0415 -- the worker imports this module too

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="loops of 2 seconds instead of 30")
    seconds = 2.0 if parser.parse_args().quick else 30.0  # RabbitMQ writes less in a job's first five seconds
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        os.environ["XDG_CACHE_HOME"] = folder
        for store in STORES:
            app.use(servers.fresh_url(store, Path(folder)))
            with closing(app), dibs_worker("bench.features.checkpoints:app", app.url) as worker:
                loop.enqueue(0.1, PAUSE).result(60)
                clocks = [worker.cpu_seconds, servers.get(store).cpu_seconds]
                tight = turn_us(clocks, seconds, 0)
                paced, idle = (turn_us(clocks, seconds, PAUSE, saves=saves) for saves in (True, False))
                writes = writes_per_second(seconds)
            print(f"{store.value}, tight loop: {tight[0]:.1f} µs per save, and {tight[1]:.2f} µs in the server")
            own, server = (one - other for one, other in zip(paced, idle, strict=True))
            print(f"{store.value}, every 5 ms: {own:.0f} µs per save, and {server:.0f} µs in the server")
            print(f"{store.value}, writes in a tight loop: {writes:.2f} per second", flush=True)


if __name__ == "__main__":
    main()
