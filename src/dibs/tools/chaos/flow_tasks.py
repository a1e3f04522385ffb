"""Adds the task of `dibs chaos --flows` to both apps. Other runs' workers do not load it."""

from __future__ import annotations

import time
from typing import Any

import msgspec

from dibs.current import current_job
from dibs.job import Ended, Prepared
from dibs.outcome import Bury, Retry
from dibs.tools.chaos.flow_plan import Step, fan_id, next_id, result_of, step_ids
from dibs.tools.chaos.tasks import EVENTS, PLAIN, PULSE, SOON, app, die_once, plain_app, recorded

#: A `stuck` step must not use up its retries before it is cancelled.
_RETRIES = 10_000


def _step(step: Step, results: list[str], ends: list[Ended[str]]) -> str:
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
                EVENTS.write("unwanted", job.id, detail=next_id(job.id) if step.has_guard else job.id)
                raise Retry(delay=1)
            case "fan":
                return prepare_flow(fan_id(job.id, run), step.children).output
        return result_of(job.id, run)


plain_app.task(name="step", queue=PLAIN, retries=_RETRIES, backoff=SOON)(_step)
_task = app.task(name="step", queue=PLAIN, retries=_RETRIES, backoff=SOON)(_step)


def prepare_flow(last: str, steps: tuple[Step, ...]) -> Prepared[str]:
    """Return the last call of a flow, which has the id `last`."""
    calls: list[Prepared[Any]] = []
    for job, step in zip(step_ids(last, steps), steps, strict=True):
        results = [calls[place].output for place, edge in step.inputs if edge == "output"]
        ends = [calls[place].ended for place, edge in step.inputs if edge == "ended"]
        after = [calls[place] for place, edge in step.inputs if edge == "after"]
        calls.append(_task.using(id=job, after=after).prepare(step, results, ends))
    return calls[-1]
