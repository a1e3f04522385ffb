"""A stop that signals every process kills a job's subprocess. The job is requeued, and uses no attempt."""

import os
import signal

import pytest

from tests.support.waiting import until
from tests.worker.conftest import MODES, error_of

#: The executor waits for its signal and for the supervisor's frame however slow the machine is.
PATIENT = "import dibs.worker.executor.runs.run_wrapper as runs; runs._SIGNAL_LAG = runs._FRAME_LAG = 60\n"
VIDEOS = """
SCRIPT = "[ -e pid ] || { echo $$ > pid.new; mv pid.new pid; exec sleep 100; }"

def run():
    try:
        subprocess.run(SCRIPT, shell=True, check=True)
    finally:
        (HOME / "killed").touch()
    return dibs.current_job().attempt

@task
def convert():
    return run()

@task
async def aconvert():
    return await asyncio.to_thread(run)

@app.task(retries=0, on_crash="bury")
def once():
    run()

@task
def tell():
    try:
        return run()
    except Exception as error:
        (HOME / "will_retry").write_text(str(dibs.current_job().will_retry(error)))
        raise

@task
def stray():
    os.killpg(0, signal.SIGTERM)
    raise ValueError("a bad row")

@task
def late():
    (HOME / "pid").touch()
    while not (HOME / "go").exists():
        time.sleep(0.01)
    raise ValueError("a bad row")
"""


def stop_all(project, worker):
    """Signal in the worst order: the job has failed before any other process knows of the stop."""
    until((project.folder / "pid").exists)
    os.kill(int((project.folder / "pid").read_text()), signal.SIGTERM)
    until((project.folder / "killed").exists)
    for pid in (*worker.executors, *worker.templates, worker.pid):
        os.kill(pid, signal.SIGTERM)
    assert worker.wait() == 0


@pytest.mark.parametrize(
    ("name", "mode", "options"),
    [
        *(("convert", mode, ()) for mode in MODES),
        ("aconvert", "loop", ()),
        ("convert", "main-thread", ("--preload",)),
    ],
)
def test_a_job_whose_subprocess_dies_in_the_stop_runs_again(project, name, mode, options):
    project.write(VIDEOS, mode, first=PATIENT)
    job = project.enqueue(name)

    with project.worker(*options) as worker:
        stop_all(project, worker)
    status = job.status()
    project.burst()

    assert (status, job.result(0)) == ("ready", 1)
    assert "uses no attempt error=CalledProcessError" in worker.log


def test_hooks_learn_that_the_job_runs_again_also_if_the_app_handles_sigterm(project):
    project.write(VIDEOS + "signal.signal(signal.SIGTERM, lambda *_: None)\n", first=PATIENT)
    job = project.enqueue("tell")

    with project.worker() as worker:
        stop_all(project, worker)

    assert (job.status(), (project.folder / "will_retry").read_text()) == ("ready", "True")


def test_a_job_that_must_not_run_twice_keeps_its_failure(project):
    project.write(VIDEOS, first=PATIENT)
    job = project.enqueue("once")

    with project.worker() as worker:
        stop_all(project, worker)

    assert "CalledProcessError" in error_of(job)


def test_a_failure_counts_after_a_signal_that_is_no_stop(project):
    project.write(VIDEOS, first=PATIENT.replace("60", "0.1"))

    with project.worker():
        assert "a bad row" in error_of(project.enqueue("stray"))


def test_a_failure_counts_in_a_stop_that_signals_only_the_supervisor(project):
    project.write(VIDEOS)
    job = project.enqueue("late")

    with project.worker() as worker:
        until((project.folder / "pid").exists)
        worker.signal(signal.SIGTERM)
        until(lambda: "stopping" in worker.log)
        (project.folder / "go").touch()

        assert "a bad row" in error_of(job)
