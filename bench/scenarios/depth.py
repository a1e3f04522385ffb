"""Whether a long queue is a slow one."""

from collections.abc import Sequence
from contextlib import ExitStack

from bench import rest
from bench.figures import Metric, Reading
from bench.records import summary
from bench.rig import Rig
from bench.scenario import Open, Part, Scenario, Size
from bench.scenarios.drain import fill, reading, short, work_off

_SLOTS = 8


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    """Fill a queue for each depth first: what is compared is then measured within seconds."""
    with ExitStack() as stack:
        rigs = {depth: stack.enter_context(open_rig()) for depth in size.depths}
        notes = {depth: short(fill(rig, depth, size.fill_limit), depth) for depth, rig in rigs.items()}
        rest.wait(size.rest_limit)
        rates = {
            depth: rig.produce("one", size.enqueue, limit=size.enqueue_limit, first=depth).rate
            for depth, rig in rigs.items()
        }
        for depth, rig in rigs.items():
            fill(rig, size.drain, size.fill_limit, first=depth + size.enqueue)
        return [
            each
            for depth, rig in rigs.items()
            for each in (Reading(rates[depth], note=notes[depth]), _drain(rig, size, notes[depth]))
        ]


def _drain(rig: Rig, size: Size, note: str) -> Reading:
    drained = work_off(rig, size.drain, size, slots=_SLOTS)
    rig.close()  # where more is left, the worker would go on beside the next one
    first = summary(rig.records.read()[: size.drain], size.drain, is_cut=drained.is_cut)
    return reading(first._replace(lost=drained.lost), note)


def _seconds(size: Size) -> float:
    each = 4 + size.enqueue_limit + size.drain_limit
    return len(size.depths) * each + sum(min(depth / 20_000, size.fill_limit) for depth in size.depths)


def _name(depth: int) -> str:
    return f"{depth:,} deep" if depth else "empty"


def _metrics(size: Size) -> tuple[Metric, ...]:
    return tuple(
        Metric(f"{key}-{place}", f"{title}, {_name(depth)}", "jobs/s")
        for place, depth in zip(("none", "some", "many"), size.depths, strict=True)
        for key, title in (("enqueue", "enqueued"), ("drain", "drained"))
    )


SCENARIO = Scenario(
    name="depth",
    title="Long queues",
    about="Three queues are filled. Once the machine is at rest, jobs are enqueued to each in turn, one by one; "
    "then up to 250,000 are drained from each, with 8 slots where there are any. Filling takes a bulk hand-over.",
    parts=lambda size: (Part(metrics=_metrics(size), measure=_measure, needs_bulk=True, seconds=_seconds),),
)
