"""What a queue costs beyond its store: dibs and the bare driver, turn by turn.

A machine's speed may double from one second to the next, so that figures taken seconds apart don't tell a tenth.
"""

import statistics
from collections.abc import Sequence

from bench.figures import Metric, Reading
from bench.rig import Rig
from bench.scenario import Open, Part, Scenario, Size
from bench.system import Store

_METRIC = Metric("one", "one by one", "× the driver", digits=2)
_DRIVERS = {Store.SQLITE: "sqlite3", Store.RABBITMQ: "pika-1"}


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig, open_rig(_DRIVERS[rig.system.store]) as driver:
        ratios = []
        for turn in range(size.turns):
            # Who is first takes turns, too.
            rates = {each: _rate(each, size) for each in ((rig, driver) if turn % 2 else (driver, rig))}
            ratios.append(rates[rig] / rates[driver])
        return [Reading(statistics.median(ratios))]


def _rate(rig: Rig, size: Size) -> float:
    return rig.produce("one", size.enqueue, limit=size.turn_limit).rate


SCENARIO = Scenario(
    name="driver",
    title="Beside the bare driver",
    about="Jobs are enqueued one by one, half a second by dibs and half a second by `sqlite3` or `pika-1`, ten "
    "times in turn; the median of the ratios.",
    parts=lambda _size: (
        Part(metrics=(_METRIC,), measure=_measure, seconds=lambda size: size.turns * 2 * (size.turn_limit + 0.4)),
    ),
    is_for_peers=False,
)
