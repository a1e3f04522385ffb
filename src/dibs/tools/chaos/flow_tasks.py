"""Adds the tasks of `dibs chaos --flows` to both apps. Other runs' workers do not load them."""

import time
from typing import Any

import msgspec

from dibs.current import current_job
from dibs.job import Ended, Prepared
from dibs.limit import Limit, Unique
from dibs.outcome import Bury, Retry
from dibs.tools.chaos.flow_plan import Key, KeyKind, PlannedStep, cancel_target, fan_id, result_of, step_ids
from dibs.tools.chaos.tasks import EVENTS, PULSE, SOON, SYNC, app, die_once, plain_app, recorded

#: A `stuck` step must not use up its retries before it is cancelled.
_RETRIES = 10_000
#: Seconds after which a step expires: some do so in their queue, and some while they wait for their children.
_EXPIRES = 0.1
_COVERING: dict[KeyKind, dict[str, Any]] = {
    "unique": {"unique": Unique(by="key")},
    "limit": {"limit": Limit("chaos covering limit", running=1).by("key")},
    "order": {"limit": Limit("chaos covering order", ordered=True).by("key")},
}


def _step(step: PlannedStep, results: list[str], ends: list[Ended[str]]) -> str:
    job = current_job()
    with recorded() as run:
        given = [(end.id, end.status, end.result() if end.status == "done" else None) for end in ends]
        EVENTS.write("given", job.id, run=run, detail=msgspec.json.encode([results, given]).decode())
        match step.behavior:
            case "slow":
                time.sleep(PULSE)
            case "flaky" if job.attempt == 1:
                raise ValueError("The first run of this job fails.")
            case "killer":
                die_once("sigkill")
            case "broken" if not (EVENTS.directory.parent / f"repaired-{job.id}").exists():
                raise Bury("This job fails until it is replayed.")
            case "hopeless":
                EVENTS.write("unwanted", job.id)
                raise Bury("Every run of this job fails.")
            case "stuck":
                EVENTS.write("unwanted", job.id, detail=cancel_target(job.id, step))
                raise Retry(delay=1)
            case "fan":
                return prepare_flow(fan_id(job.id, run), step.children).output
        return result_of(job.id, run)


def _covering(key: Key, step: PlannedStep, results: list[str], ends: list[Ended[str]]) -> str:
    EVENTS.write("free", key.name)
    return _step(step, results, ends)


for _app in (plain_app, app):
    _app.task(name="step", queue=SYNC, retries=_RETRIES, backoff=SOON)(_step)
    for _kind, _options in _COVERING.items():
        _app.task(name=f"covering_{_kind}", queue=SYNC, backoff=SOON, **_options)(_covering)


def prepare_flow(last: str, steps: tuple[PlannedStep, ...], *, uses_keys: bool = True) -> Prepared[str]:
    """Return the last call of a flow, which has the id `last`."""
    calls: list[Prepared[Any]] = []
    for job, step in zip(step_ids(last, steps), steps, strict=True):
        results = [calls[place].output for place, edge in step.inputs if edge == "output"]
        ends = [calls[place].ended for place, edge in step.inputs if edge == "ended"]
        after = [calls[place] for place, edge in step.inputs if edge == "after"]
        name, keys = (f"covering_{step.key.kind}", [step.key]) if step.key and uses_keys else ("step", [])
        task = app.get_task(name).using(id=job, after=after, expires=_EXPIRES if step.expires else None)
        calls.append(task.prepare(*keys, step, results, ends))
    return calls[-1]
