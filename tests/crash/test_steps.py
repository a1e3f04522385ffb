"""A job with steps that kills its whole worker."""

import pytest

from tests.features.step_workers import stage_fixture  # noqa: F401
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import is_alive


@pytest.mark.parametrize(("steps", "status"), [(12, "done"), (0, "dead")])
def test_each_saved_step_counts_as_progress(stage, steps, status):
    job = stage.enqueue("crashing", steps, "worker")

    for _ in range(20):
        worker = stage.start_worker(name="plain_app", slots=1, may_die=True)
        until(lambda: not is_alive(worker.pid) or job.status() in {"done", "dead"}, within=2 * TIMEOUT)  # noqa: B023
        if job.status() in {"done", "dead"}:
            break

    assert (job.status(), set(stage.calls().values())) == (status, {1})
