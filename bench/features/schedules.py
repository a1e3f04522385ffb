"""Delay, burst and idle cost of schedules: `python -m bench.features.schedules [--quick]`."""

import io
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from pathlib import Path

from msgspec.structs import replace

from dibs import Every
from dibs.model.message import now_ms
from dibs.schedules.changes import HISTORY, Put, Restore
from dibs.schedules.records import Record, Tick, tick_id
from tests.schedules.fleet import Fleet, owner_of
from tests.support.rabbit_node import Node
from tests.support.waiting import until

_COUNT, _IDLE = (500, 2) if "--quick" in sys.argv else (10_000, 10)
DAY = 86_400_000


def report(measure: Callable[[Fleet], Iterator[str]]) -> None:
    """Measure on each broker."""
    with tempfile.TemporaryDirectory() as folder:
        _report(measure, "SQLite", f"sqlite:///{folder}/dibs.db", Path(folder))
        with Node(Path(folder)) as node:
            node.start()
            _report(measure, "RabbitMQ", node.url, Path(folder))


def _report(measure: Callable[[Fleet], Iterator[str]], name: str, url: str, folder: Path) -> None:
    out = sys.stdout
    with redirect_stdout(io.StringIO()), Fleet(url, folder) as fleet:  # hides the workers' logs
        for line in measure(fleet):
            print(f"{name}: {line}", file=out, flush=True)


def _measure(fleet: Fleet) -> Iterator[str]:
    app, store = fleet.app, fleet.app.broker.schedules
    app.queue("unread")
    first = fleet.start().wait_ready()
    memory = _megabytes(first.pid)

    app.schedules.put("model", Every(days=1), fleet.note.using(queue="unread").prepare())
    model, now, hour = store.read("model")[0].definition, now_ms(), (time.gmtime().tm_hour + 12) % 24
    app.schedules.remove("model")
    daily = [replace(model, name=f"s{each}", times=(f"{each % 60} {hour} * * *", "UTC")) for each in range(_COUNT)]
    past = tuple(Tick(now - days * DAY, "done") for days in range(HISTORY, 0, -1))
    store.change([Restore(each.name, replace(Record.new(each, now), ticks=past)) for each in daily])
    _wait_until_planned(fleet)
    cpu = _cpu_seconds(first.pid)
    time.sleep(_IDLE)
    load, more = (_cpu_seconds(first.pid) - cpu) / _IDLE, _megabytes(first.pid) - memory
    yield f"idle with {_COUNT:,} daily schedules: {load:.2%} of a core, {more:.0f} MB more (target 0.5 %, 50 MB)"

    workers = [first, fleet.start().wait_ready()]
    app.schedules.put("often", Every(seconds=1, catch_up="all", overlap=True), fleet.note.prepare())
    time.sleep(2)
    usual = max(_delay(fleet) for _ in range(3))
    time.sleep(0.97 - time.time() % 1 + 1)
    tick = now_ms() // 1000 + 1
    owner = owner_of(workers)
    workers.remove(owner)
    owner.kill()
    yield f"from a tick to its run: {usual:.2f} s, {_delay(fleet, tick):.2f} s after a kill (target 1 s)"
    app.schedules.remove("often")

    due = (now_ms() // 1000 + _IDLE) * 1000  # an interval of this length first ticks at that time
    store.change([Put(each.name, replace(each, times=due), now_ms()) for each in daily])
    time.sleep(max(0.0, due / 1000 - time.time()))
    cpu = _cpu_seconds(workers[0].pid)
    until(lambda: any(queue.ready >= _COUNT for queue in app.broker.queues()))
    took, cpu = time.time() - due / 1000, _cpu_seconds(workers[0].pid) - cpu
    yield f"{_COUNT:,} ticks at once: {took:.1f} s, {cpu:.1f} s of the worker's CPU (target 10 s)"


def _wait_until_planned(fleet: Fleet) -> None:
    until(lambda: time.sleep(1) or all(record.wake for record in fleet.app.broker.schedules.read()))
    time.sleep(1)


def _delay(fleet: Fleet, tick: int | None = None) -> float:
    second = tick or now_ms() // 1000 + 1
    until(lambda: tick_id("often", second * 1000) in fleet.runs())
    return time.time() - second


def _cpu_seconds(pid: int) -> float:
    return sum(int(each.read_text().split()[0]) for each in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def _megabytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize() / 1e6


if __name__ == "__main__":
    report(_measure)
