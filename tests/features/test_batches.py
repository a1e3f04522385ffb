"""Deaths and a long job in the middle of a batch, while outcomes are still on their way to the broker."""

import signal
from contextlib import closing

import pytest

from dibs.worker.supervisor.prefetch import MOST
from tests.crash.backlog import GUILTY, NEIGHBOURS, Backlog
from tests.crash.batch_tasks import make_app
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("shared_world", ["sqlite", "postgres"], indirect=True)


@pytest.fixture
def backlog(shared_world, tmp_path):
    with closing(make_app(shared_world.url)) as app:
        yield Backlog(app, tmp_path)


@pytest.mark.parametrize("app", ["app", "async_app"])
def test_an_executors_death_in_a_batch_is_blamed_on_its_job_and_repeats_no_other(backlog, app):
    failing = GUILTY - 3
    backlog.fill({failing: "fail", GUILTY: "kill-executor"})

    with backlog.start(app=app) as worker:
        backlog.wait_until_done()

    assert backlog.repeated() == {failing, GUILTY}
    assert worker.log.count("WARNING executor died") == 1
    infos = {number: backlog.jobs[number].info() for number in NEIGHBOURS}
    assert {number for number, info in infos.items() if info.crashes} == {GUILTY}
    assert {number for number, info in infos.items() if info.attempt > 1} == {failing}


def test_an_executors_death_in_a_batch_repeats_at_most_one_job_for_each_slot(backlog):
    backlog.fill({GUILTY: "kill-executor"})

    with backlog.start("-c", "4"):
        backlog.wait_until_done()

    assert GUILTY in backlog.repeated()
    assert len(backlog.repeated()) <= 4
    assert {backlog.jobs[number].info().attempt for number in backlog.repeated()} == {1}


def test_a_worker_that_is_killed_in_a_batch_loses_nothing_and_repeats_a_bounded_number_of_jobs(backlog):
    backlog.fill({GUILTY: "kill-worker"})
    with backlog.start() as doomed:
        assert doomed.wait(60) == -signal.SIGKILL

    with backlog.start():
        backlog.wait_until_done()

    repeated = backlog.repeated()
    assert GUILTY in repeated
    assert len(repeated) <= 2 * MOST  # the window, and the outcomes of the one before that were being stored
    assert {backlog.jobs[number].info().attempt for number in NEIGHBOURS} == {1}


def test_the_outcomes_before_a_long_job_are_stored_while_it_runs(backlog):
    backlog.fill({GUILTY: "wait"})

    with backlog.start_unchanged():
        until((backlog.folder / "wait").exists)
        finished = [int(run.key) for run in backlog.runs()[-50:-1]]
        assert [backlog.jobs[number].result(30) for number in finished] == finished
        until(lambda: backlog.app.control.queues()[0].running == 1)  # the jobs behind it are back in the queue
        (backlog.folder / "gate").touch()
        backlog.wait_until_done()

    assert backlog.repeated() == set()
