"""Adds the unique and limited tasks of `dibs chaos --limits` to both apps. Other runs' workers do not load them."""

import asyncio
from typing import Any

from dibs.checkpoint import Checkpoint
from dibs.limit import Limit
from dibs.task import AnyTask
from dibs.tools.chaos.once_tasks import run_once
from dibs.tools.chaos.plan import LIMIT, PlannedJob
from dibs.tools.chaos.tasks import ASYNC, EVENTS, PULSE, SOON, SYNC, app, awork, call_of, plain_app, saving, work

_PER_KEY = Limit("chaos", running=LIMIT).by("key")
#: It is never full, so every worker with a free slot competes for its lock on PostgreSQL.
_RUSH = Limit("chaos rush", running=1000)


def run_planned(key: int, order: PlannedJob) -> None:
    """Run a planned job as part of a task that has a key."""
    del key
    task, args = call_of(order)
    task(*args)


def _unique(key: int, unique_key: int, seconds: float) -> None:
    del key
    work(seconds)
    EVENTS.write("free", f"unique key {unique_key}")


def _limited_saving(key: int, items: int, *, last: Checkpoint[int] = Checkpoint(0)) -> None:
    del key
    saving(items, last=last)


for _app in (plain_app, app):
    _app.task(name="limited", queue=SYNC, backoff=SOON, limit=_PER_KEY)(run_planned)
    _app.task(name="rushed", queue=SYNC, backoff=SOON, limit=(_PER_KEY, _RUSH))(run_planned)
    _app.task(name="limited_saving", queue=SYNC, backoff=SOON, limit=_PER_KEY)(_limited_saving)
    _app.task(name="limited_once", queue=SYNC, backoff=SOON, limit=_PER_KEY, on_crash="bury")(run_once)
    _app.task(name="unique", queue=SYNC, backoff=SOON, limit=_PER_KEY, unique="unique_key")(_unique)


@app.task(queue=ASYNC, backoff=SOON, limit=_PER_KEY)
async def alimited(key: int, seconds: float) -> None:
    """Run `awork` within the limit."""
    del key
    await awork(seconds)


@app.task(queue=ASYNC, limit=_PER_KEY)
async def fill(key: int, place: int) -> None:
    """Wait until as many jobs of this key have started as its limit allows."""
    marks = [EVENTS.directory.parent / f"fill-{key}-{each}" for each in range(LIMIT)]
    marks[place].touch()
    while not all(mark.exists() for mark in marks):
        await asyncio.sleep(PULSE)
    EVENTS.write("free", f"key {key}")


def gated_call_of(order: PlannedJob) -> tuple[AnyTask, tuple[Any, ...]]:
    """Return the task and the arguments for a planned job, with its limit and its unique key if it has any."""
    if order.key is None:
        return call_of(order)
    if order.unique_key is not None:
        return app.get_task("unique"), (order.key, order.unique_key, order.seconds)
    if order.kind == "async":
        return alimited, (order.key, order.seconds)
    if order.kind == "saving":
        return app.get_task("limited_saving"), (order.key, order.items)
    limited = app.get_task("rushed" if order.is_rushed else "limited")
    return limited.using(retries=1) if order.kind == "hopeless" else limited, (order.key, order)
