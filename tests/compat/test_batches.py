"""The newest release beside the batches of this version. The tests take seconds, so the nightly run has them."""

import signal
from contextlib import closing

import pytest

from dibs.worker.supervisor.prefetch import MOST
from tests.compat.releases import NEWEST, PYTHONS
from tests.crash.backlog import GUILTY, Backlog
from tests.crash.batch_tasks import make_app
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)


@pytest.fixture
def backlog(shared_world, tmp_path):
    with closing(make_app(shared_world.url)) as app:
        yield Backlog(app, tmp_path)


def test_a_released_worker_recovers_the_batch_of_a_killed_worker(backlog):
    backlog.fill({GUILTY: "kill-worker"})
    with backlog.start() as doomed:
        assert doomed.wait(60) == -signal.SIGKILL

    with backlog.start_unchanged(PYTHONS[NEWEST]):
        backlog.wait_until_done()

    assert GUILTY in backlog.repeated()
    assert len(backlog.repeated()) <= 2 * MOST


def test_both_versions_share_a_backlog_and_run_each_job_once(backlog):
    backlog.app.control.pause("default")
    backlog.fill({0: "wait"})  # one worker waits in this job until the other one has begun

    with backlog.start_unchanged(PYTHONS[NEWEST]) as old, backlog.start_unchanged() as new:
        executors = {*old.wait_ready().executors, *new.wait_ready().executors}
        backlog.app.control.resume("default")
        until(lambda: {run.pid for run in backlog.runs()} == executors)
        (backlog.folder / "gate").touch()
        backlog.wait_until_done()

    assert backlog.repeated() == set()
