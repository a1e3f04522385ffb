"""A worker's start after many ticks: `python -m bench.features.schedule_start [--quick]`.

The number of schedules stays the same, and workers enqueue and run every past tick. A start lasts until the only
worker has run a tick that was overdue.
"""

import statistics
import sys
import time
from collections.abc import Iterator

from msgspec.structs import replace

from bench.features.schedules import DAY, report
from dibs import Every
from dibs.model.message import new_id, now_ms
from dibs.schedules.changes import Put, Remove
from dibs.schedules.planning import CATCH_UP
from dibs.schedules.records import Definition
from tests.schedules.fleet import Fleet, stop
from tests.support.waiting import until

_COUNT, _STARTS = (10, 1) if "--quick" in sys.argv else (500, 3)
_TICKS = CATCH_UP["all"]


def _measure(fleet: Fleet) -> Iterator[str]:
    store = fleet.app.broker.schedules
    fleet.app.schedules.put("model", Every(days=1, catch_up="all", overlap=True), fleet.note.prepare())
    model = store.read("model")[0].definition
    daily = [replace(model, name=f"s{each}") for each in range(_COUNT)]
    store.change([Put(each.name, each, now_ms()) for each in daily])
    for backdated in ([], daily[: _COUNT // 10], daily[_COUNT // 10 :]):
        store.change([Remove(each.name) for each in backdated])
        store.change([Put(each.name, each, now_ms() - _TICKS * DAY) for each in backdated])
        fleet.start("", "--burst").wait(120)
        past = len(fleet.runs())
        took = statistics.median(_time_start(fleet, model) for _ in range(_STARTS))
        yield f"start after {past:,} ticks: {took:.2f} s (target: no growth)"


def _time_start(fleet: Fleet, model: Definition) -> float:
    name, size = new_id(), fleet.runs_file.stat().st_size
    fleet.app.broker.schedules.change([Put(name, replace(model, name=name), now_ms() - DAY)])
    begin = time.monotonic()
    worker = fleet.start()
    until(lambda: fleet.runs_file.stat().st_size > size)
    took = time.monotonic() - begin
    stop(worker)
    fleet.app.schedules.remove(name)
    return took


if __name__ == "__main__":
    report(_measure)
