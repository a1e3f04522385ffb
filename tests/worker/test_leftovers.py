"""A job's work ends with the job: nothing that it started runs beside the next holder of its key."""

import os
import resource
import signal
import subprocess
import sys

import pytest

from dibs import JobFailed
from tests.support.waiting import until
from tests.support.workers import is_alive
from tests.worker.conftest import IMPATIENT

PROGRAMS = """
PIPELINE = "sleep 100 & echo $! > pid.new; mv pid.new pid; wait"

@task
def convert():
    subprocess.run(PIPELINE, shell=True)
"""
THREADS = """
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
import anyio.to_thread

threads, processes = ThreadPoolExecutor(), ProcessPoolExecutor(1)

def upload(name):
    (HOME / f"{name}.began").touch()
    while not (HOME / "go").exists():
        time.sleep(0.01)
    (HOME / f"{name}.ended").touch()

async def in_own_thread(name):
    threading.Thread(target=upload, args=[name]).start()
    await asyncio.sleep(100)

async def in_program(name):
    script = f"touch {name}.began; until [ -e go ]; do sleep 0.05; done; touch {name}.ended"
    await (await asyncio.create_subprocess_shell(script)).wait()

WAYS = {
    "to_thread": lambda name: asyncio.to_thread(upload, name),
    "default_pool": lambda name: asyncio.get_running_loop().run_in_executor(None, upload, name),
    "thread_pool": lambda name: asyncio.wrap_future(threads.submit(upload, name)),
    "anyio": lambda name: anyio.to_thread.run_sync(upload, name, abandon_on_cancel=True),
    "thread": in_own_thread,
    "program": in_program,
    "process_pool": lambda name: asyncio.get_running_loop().run_in_executor(processes, upload, name),
}

@task
async def export(way):
    await WAYS[way](way)

@task
async def nap():
    await asyncio.to_thread(subprocess.run, ["true"])
    (HOME / "nap.began").touch()
    await asyncio.sleep(100)
"""


def started_program(project):
    until((project.folder / "pid").exists)
    return int((project.folder / "pid").read_text())


@pytest.mark.parametrize("victims", ["supervisor", "executor", "both"])
def test_a_program_dies_with_the_worker_or_executor_that_started_it(project, victims):
    project.write(PROGRAMS)
    project.enqueue("convert")

    with project.worker() as worker:
        program = started_program(project)
        pids = {"supervisor": [worker.pid], "executor": worker.executors, "both": [*worker.executors, worker.pid]}
        if victims == "both":
            worker.signal(signal.SIGSTOP)  # it must not get to clean up after its executor
        for pid in pids[victims]:
            os.kill(pid, signal.SIGKILL)

        until(lambda: not is_alive(program))
        if victims != "executor":
            assert worker.wait() == -signal.SIGKILL

    assert not is_alive(program)


def test_a_program_dies_at_the_end_of_the_grace_period(project):
    project.write(PROGRAMS)
    job = project.enqueue("convert")

    with project.worker("--grace", "0") as worker:
        program = started_program(project)
        worker.signal(signal.SIGINT)
        assert worker.wait() == 0

    until(lambda: not is_alive(program))
    assert job.info().status == "ready"


def test_a_worker_raises_its_limit_of_open_files_for_its_executors(project):
    project.write(PROGRAMS)
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]

    ran = subprocess.run(
        [sys.executable, "-m", "dibs", "worker", "jobs:app", "-p", "3", "--burst"],
        cwd=project.folder,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (20, hard)),
        check=False,
    )

    assert ran.returncode == 0


def test_a_timed_out_job_fails_only_when_the_children_of_its_program_are_dead(project):
    project.write(PROGRAMS.replace("@task", "@app.task(retries=0, timeout=1)"), first=IMPATIENT)
    job = project.enqueue("convert")

    with project.worker() as worker:
        program = started_program(project)
        with pytest.raises(JobFailed):
            job.result(timeout=60)
        until(lambda: not is_alive(program))

    assert "subprocess.run(PIPELINE, shell=True)" in job.info().error
    assert f"pid={program} program=sleep" in worker.log


def test_a_cancelled_job_runs_until_its_work_has_ended_and_its_neighbour_does_not_wait(project):
    project.write(THREADS)
    ways = ["to_thread", "default_pool", "thread_pool", "process_pool", "anyio", "thread", "program"]

    with project.worker("-c", "10") as worker:
        neighbour = project.enqueue("nap")
        until((project.folder / "nap.began").exists)
        jobs = [project.enqueue("export", way) for way in ways]
        until(lambda: all((project.folder / f"{way}.began").exists() for way in ways))
        neighbour.cancel()
        until(lambda: neighbour.info().status == "cancelled")
        log_after_neighbour = worker.log
        for job in jobs:
            job.cancel()
        until(lambda: worker.log.count("left work running") == 4)  # once for each kind of work
        statuses = [job.info().status for job in jobs]
        (project.folder / "go").touch()
        until(lambda: all(job.info().status == "cancelled" for job in jobs))

    assert "left work running" not in log_after_neighbour
    assert statuses == ["running"] * len(ways)
    assert all((project.folder / f"{way}.ended").exists() for way in ways)


def test_a_thread_that_outlasts_a_time_limit_dies_with_its_executor_and_the_outcome_is_kept(project):
    source = """
        @app.task(timeout=0.1)
        async def export():
            try:
                await asyncio.to_thread(time.sleep, 100)
            except asyncio.CancelledError:
                return os.getpid()
    """
    project.write(source, first=IMPATIENT)

    with project.worker():
        executor = project.call("export")

        assert not is_alive(executor)


@pytest.mark.parametrize("way", ["pool", "forkserver"])
def test_a_cancelled_job_waits_for_its_work_in_a_helper_that_an_earlier_job_started(project, way):
    source = """
        import functools

        @functools.cache
        def pool():
            from concurrent.futures import ThreadPoolExecutor
            return ThreadPoolExecutor(1)

        @task
        def export(way, script):
            if way == "pool":
                pool().submit(os.system, script)
            else:
                import multiprocessing
                multiprocessing.get_context(way).Process(target=os.system, args=[script]).start()
            while not (HOME / "ended").exists():
                time.sleep(0.01)
            (HOME / "ended").unlink()
    """
    project.write(source)

    with project.worker() as worker:
        project.call("export", way, "touch ended")
        job = project.enqueue("export", way, "touch began; until [ -e go ]; do sleep 0.05; done; touch ended")
        until((project.folder / "began").exists)
        job.cancel()
        until(lambda: "left work running" in worker.log or job.info().status == "cancelled")
        status = job.info().status
        (project.folder / "go").touch()
        until(lambda: job.info().status == "cancelled")

    assert status == "running"
    assert (project.folder / "ended").exists()


def test_a_process_that_a_function_forks_beside_async_tasks_exits_with_status_0(project):
    source = """
        import multiprocessing

        @task
        async def idle(): ...

        @task
        def convert():
            process = multiprocessing.get_context("fork").Process(target=int)
            process.start()
            process.join()
            return process.exitcode
    """
    project.write(source)

    with project.worker():
        assert project.call("convert") == 0
