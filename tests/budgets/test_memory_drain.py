"""The memory broker's work per job does not depend on the backlog."""

from contextlib import closing, nullcontext

import pytest

from dibs import Dibs
from dibs.testing import Sandbox


@pytest.mark.parametrize("kind", ["ready", "waiting"])
def test_twice_the_jobs_are_twice_the_work(kind):
    def work(count):
        steps = []
        with closing(Dibs("memory://")) as app, nullcontext() if kind == "ready" else Sandbox() as sandbox:
            app.broker._engine.database.connection.set_progress_handler(lambda: steps.append(1), 1)
            child = app.task(name="child")(lambda: None)
            task = app.task(name="parent")(lambda: child.enqueue().result()) if kind == "waiting" else child
            later = [child.using(delay=86400 + number).enqueue() for number in range(count)]
            jobs = [task.enqueue() for _ in range(count)]
            (sandbox or app).drain()
            assert {job.status() for job in jobs} == {"done"}
            assert {job.status() for job in later} == {"delayed"}
        return len(steps)

    assert work(40) < 2.2 * work(20)
