"""Adds the tasks with `on_crash="bury"` to both apps."""

from typing import Any

import msgspec

from dibs.task import AnyTask
from dibs.tools.chaos.plan import PlannedJob
from dibs.tools.chaos.tasks import EVENTS, SOON, SYNC, app, call_of, plain_app


class Witness(msgspec.Struct, frozen=True):
    """An argument that records when it is decoded. An executor does that just before it asks for the start mark."""

    job: str

    def __post_init__(self) -> None:
        EVENTS.write("decoded", self.job)


def run_once(key: int | None, order: PlannedJob, witness: Witness) -> None:
    """Run a planned job."""
    del key, witness
    task, args = call_of(order)
    task(*args)


for _app in (plain_app, app):
    _app.task(name="once", queue=SYNC, backoff=SOON, on_crash="bury")(run_once)


def once_call_of(job: str, order: PlannedJob, *, is_enforced: bool) -> tuple[AnyTask, tuple[Any, ...]]:
    """Return the task and the arguments for a planned job that must not be repeated."""
    name = "limited_once" if is_enforced and order.key is not None else "once"
    return app.get_task(name), (order.key, order, Witness(job))
