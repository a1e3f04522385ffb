"""A job that raises keeps its keys until its work has ended."""

import re

import pytest

from tests.support.waiting import until
from tests.support.workers import is_alive
from tests.worker.conftest import IMPATIENT, error_of

#: Each piece of work waits for the warning about it. A job that is not waited for gets no warning.
WORK = """
from concurrent.futures import ThreadPoolExecutor

limited = app.task(retries=0, limit=dibs.Limit("file", running=1))
pool = ThreadPoolExecutor()
SCRIPT = "(until [ -e go ]; do sleep 0.02; done; touch ended) &"

def write():
    while not (HOME / "go").exists():
        time.sleep(0.01)
    (HOME / "ended").touch()

async def awrite():
    while not (HOME / "go").exists():
        await asyncio.sleep(0.01)
    (HOME / "ended").touch()

async def fail():
    raise ValueError("a bad row")

@limited
async def branch():
    await asyncio.gather(awrite(), fail())

@limited
async def abandoned_thread():
    await asyncio.wait_for(asyncio.to_thread(write), 0.05)

@limited
def shell():
    subprocess.run(SCRIPT, shell=True)
    raise ValueError("a bad row")

@limited
def shell_in_pool():
    pool.submit(subprocess.run, SCRIPT, shell=True).result()
    raise ValueError("a bad row")

@app.task(retries=0, unique=True)
def thread():
    if (HOME / "ended").exists():
        return True
    threading.Thread(target=write).start()
    raise dibs.Snooze(0)

@app.task(retries=1)
async def keyless():
    if dibs.current_job().attempt == 2:
        return (HOME / "ended").exists()
    asyncio.create_task(awrite())
    raise dibs.Retry(delay=0)

@limited
def following():
    return (HOME / "ended").exists()

@app.task(retries=0, timeout=0.1)
async def shielded():
    await asyncio.shield(awrite())

@task
async def dead():
    await asyncio.gather(awrite(), fail())

@limited
async def returning():
    asyncio.create_task(awrite())

@task
async def neighbour():
    (HOME / "began").touch()
    while not (HOME / "leave").exists():
        await asyncio.sleep(0.01)
    return [dibs.current_job().attempt, dibs.current_job().crashes, os.getpid()]
"""


@pytest.mark.parametrize(
    ("name", "work"),
    [
        ("branch", "asyncio task"),
        ("abandoned_thread", "call in a pool"),
        ("shell", "process (sh|sleep)"),
        ("shell_in_pool", "process (sh|sleep)"),
    ],
)
def test_the_next_job_of_a_limit_starts_after_the_work_of_a_failed_job(project, name, work):
    project.write(WORK)
    failing = project.enqueue(name)

    with project.worker("-c", "3") as worker:
        until(lambda: re.search(f"task=jobs.{name} work={work}", worker.log))
        following, status = project.enqueue("following"), failing.status()
        (project.folder / "go").touch()

        assert (status, following.result(timeout=60)) == ("running", True)
        assert "Error" in error_of(failing)


@pytest.mark.parametrize("name", ["thread", "keyless"])
def test_a_job_runs_again_only_after_its_work_has_ended(project, name):
    project.write(WORK)
    job = project.enqueue(name)

    with project.worker() as worker:
        until(lambda: "left work running" in worker.log)
        (project.folder / "go").touch()

        assert job.result(timeout=60) is True


def test_a_job_fails_at_its_time_limit_only_when_its_asyncio_tasks_have_ended(project):
    project.write(WORK)
    job = project.enqueue("shielded")

    with project.worker() as worker:
        until(lambda: "work=asyncio task" in worker.log)
        (project.folder / "go").touch()

        assert "JobTimeout" in error_of(job)
        assert (project.folder / "ended").exists()


def test_neither_a_dead_job_without_keys_nor_a_done_job_waits_for_its_work(project):
    project.write(WORK)

    with project.worker() as worker:
        assert "a bad row" in error_of(project.enqueue("dead"))
        project.call("returning")
        assert project.call("following") is False

    assert "left work running" not in worker.log


def test_endless_work_dies_with_its_executor_after_the_other_jobs_and_the_failure_is_kept(project):
    project.write(WORK, first=IMPATIENT)
    neighbour = project.enqueue("neighbour")

    with project.worker("-c", "3") as worker:
        until((project.folder / "began").exists)
        failing = project.enqueue("branch")
        until(lambda: len(worker.executors) == 2)
        status = failing.status()
        (project.folder / "leave").touch()
        error = error_of(failing)
        attempt, crashes, executor = neighbour.result(timeout=60)

        assert (status, attempt, crashes, is_alive(executor)) == ("running", 1, 0, False)
    assert "a bad row" in error
    assert "executor killed: a job's work does not end; start shared helpers in on_start" in worker.log


def test_a_helper_that_on_start_has_started_is_no_work_of_a_job(project):
    source = """
        @app.on_start
        async def start():
            global helper
            helper = asyncio.create_task(asyncio.sleep(1000))

        @app.task(retries=0, unique=True)
        async def export():
            raise ValueError
    """
    project.write(source)

    with project.worker() as worker:
        error_of(project.enqueue("export"))

    assert "left work running" not in worker.log
