"""A worker defers a job's interruption while the job calls dibs, but not in a wait, and not for ever."""

import pytest

from dibs import ResultCancelled
from tests.support.waiting import until
from tests.worker.conftest import MODES

JOBS = """
from dibs.brokers.sql.broker import SqlBroker
from dibs.worker.executor.runs import run_wrapper

send = SqlBroker.send

@app.task(queue="later")
def item(): ...

@task
def slow_call(is_endless):
    def send_slowly(broker, messages):
        run = dibs.current.watch_here()
        (HOME / "inside").touch()
        while is_endless or run._wanted is None:
            time.sleep(0.01)
        time.sleep(0.1)
        send(broker, messages)

    run_wrapper._LONGEST_MASK = 0.01 if is_endless else 60
    SqlBroker.send = send_slowly
    try:
        item.using(id="item").enqueue()
        (HOME / "went on").touch()
    finally:
        (HOME / "cleaned up").touch()

@app.task(retries=0, timeout=0.3)
def busy():
    while True:
        item.enqueue().status()

@app.task(retries=0, timeout=0.3)
def waiting():
    item.enqueue().result(600)

@app.task(retries=0, timeout=0.3)
def watching():
    list(item.enqueue().watch())
"""


def cancel_inside(project, *, is_endless):
    job = project.enqueue("slow_call", is_endless)
    until((project.folder / "inside").exists)
    job.cancel()
    with pytest.raises(ResultCancelled):
        job.result(60)
    return {name for name in ("went on", "cleaned up") if (project.folder / name).exists()}


@pytest.mark.parametrize("mode", MODES)
def test_a_cancel_is_raised_when_the_call_returns(project, mode):
    project.write(JOBS, mode)

    with project.worker("-q", "default"):
        traces = cancel_inside(project, is_endless=False)

    assert traces == {"cleaned up"}
    assert project.app.job("item").status() == "ready"


@pytest.mark.parametrize("mode", ["main-thread", "threads"])
def test_a_call_that_does_not_return_is_interrupted_after_all(project, mode):
    project.write(JOBS, mode)

    with project.worker("-q", "default"):
        traces = cancel_inside(project, is_endless=True)

    assert traces == {"cleaned up"}


def test_jobs_that_keep_calling_or_waiting_get_their_time_limit_on_threads(project):
    project.write(JOBS, "threads")
    jobs = [project.enqueue(name) for name in ("busy", "waiting", "watching")]

    project.burst("-q", "default")

    for job in jobs:
        info = job.info()
        assert (info.status, "JobTimeout" in info.error) == ("dead", True)
        assert f"in {info.task.removeprefix('jobs.')}\n" in info.error  # a killed executor leaves no traceback
