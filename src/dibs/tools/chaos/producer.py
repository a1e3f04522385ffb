"""A producer: enqueues its part of the plan, and records the broker's answer for each job.

The event `told` is written after `enqueue` returns, so it proves that the job was stored. A kill in between leaves
the job in doubt: it may or may not run. A restarted producer continues after its predecessor's last enqueue.
"""

import itertools
import logging
import os
import time

import msgspec

from dibs.errors import BrokerError, HandoverUncertain
from dibs.tools.chaos.flow_tasks import prepare_flow
from dibs.tools.chaos.gated_tasks import gated_call_of
from dibs.tools.chaos.once_tasks import once_call_of
from dibs.tools.chaos.plan import Plan, PlannedBatch, job_id
from dibs.tools.chaos.series_tasks import series_call_of
from dibs.tools.chaos.tasks import EVENTS, app, call_of
from dibs.tools.harness.event_log import Evidence

_log = logging.getLogger("dibs.tools.chaos")

_BRIEF = "DIBS_CHAOS_BRIEF"
#: Seconds before refused jobs are enqueued again, with new ids.
_PAUSE = 0.2


class Brief(msgspec.Struct, frozen=True):
    """The instructions for a producer."""

    plan: Plan
    #: The prefix of every job id in this run.
    run: str
    #: The start of the run, on the monotonic clock.
    begin: float

    def environment(self) -> dict[str, str]:
        """Return the environment variable that passes these instructions to a producer."""
        return {_BRIEF: msgspec.json.encode(self).decode()}


def produce(brief: Brief) -> None:
    """Enqueue the batches that no predecessor of this producer has attempted."""
    asked = {event.job for event in Evidence(EVENTS.directory).news() if event.kind == "ask"}
    for batch in brief.plan.batches(EVENTS.number):
        key = f"{brief.run}.{EVENTS.number}.{batch.number}"
        if key in asked:
            continue
        time.sleep(max(0.0, brief.begin + batch.at - time.monotonic()))
        EVENTS.write("ask", key)
        for attempt in itertools.count():
            if _enqueue(brief, batch, attempt):
                break
            time.sleep(_PAUSE)


def _enqueue(brief: Brief, batch: PlannedBatch, attempt: int) -> bool:
    """Try once to enqueue a batch. Return True if the jobs are or may be stored."""
    calls, is_enforced = [], brief.plan.limits == "enforced"
    ids = [job_id(brief.run, EVENTS.number, batch, index, attempt) for index in range(len(batch.orders))]
    for name, order in zip(ids, batch.orders, strict=True):
        if order.flow:
            calls.append(prepare_flow(name, order.flow, uses_keys=is_enforced))
            continue
        if order.is_once:
            task, args = once_call_of(name, order, is_enforced=is_enforced)
        elif order.series is None:
            task, args = gated_call_of(order) if is_enforced else call_of(order)
        else:
            task, args = series_call_of(name, order, order.series, is_enforced=is_enforced)
            EVENTS.write("offer", name)
        if order.may_merge:
            EVENTS.write("call", name)  # its run may start before `enqueue` returns
        calls.append(task.using(id=name, delay=order.delay).prepare(*args))
    try:
        app.enqueue_many(calls)
    except HandoverUncertain as error:
        _log.warning("in doubt: %s", error)
        EVENTS.write("uncertain", *error.ids)
        ids = [name for name in ids if name not in error.ids]
    except BrokerError as error:  # by the contract, every other error means that nothing was stored
        _log.warning("refused: %s", error)
        EVENTS.write("refused", *ids)
        return False
    if ids:
        EVENTS.write("told", *ids)
    return True


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(message)s")
    produce(msgspec.json.decode(os.environ[_BRIEF], type=Brief))
    app.close()
