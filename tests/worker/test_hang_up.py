"""SIGHUP to every process of a worker stops it as SIGTERM does."""

import os
import signal

import pytest

from tests.support.waiting import until


@pytest.mark.parametrize("options", [(), ("--preload",)])
def test_the_running_job_gets_its_grace(project, options):
    project.write("""
        @task
        def wait():
            open("began", "w").close()
            while not os.path.exists("end"):
                time.sleep(0.01)
            return dibs.current_job().attempt
    """)
    job = project.enqueue("wait")
    former = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may have been started by nohup
    try:
        with project.worker(*options) as worker:
            until((project.folder / "began").exists)
            for pid in (*worker.executors, *worker.templates, worker.pid):
                os.kill(pid, signal.SIGHUP)
            until(lambda: "stopping" in worker.log)
            (project.folder / "end").touch()

            assert worker.wait() == 0
    finally:
        signal.signal(signal.SIGHUP, former)
    assert (job.result(0), "SIGHUP)" in worker.log) == (1, False)
