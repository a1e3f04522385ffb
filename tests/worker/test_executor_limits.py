"""An executor that has reached `--max-jobs` or `--max-memory` starts no further job."""

import subprocess
import sys
from collections import Counter

import pytest

from tests.support.waiting import until
from tests.worker.conftest import MODES

SOURCE = """
leaked = []

@task
def work(megabytes=0):
    found = len(leaked)
    if megabytes:
        leaked.append(b"x" * megabytes * 10**6)
    return os.getpid(), found

@task
def hold():
    while not (HOME / "go").exists():
        time.sleep(0.01)
"""


@pytest.mark.parametrize("mode", MODES)
def test_an_executor_runs_exactly_max_jobs_even_if_short_jobs_are_prefetched(project, mode):
    project.write(SOURCE, mode)
    jobs = [project.enqueue("work") for _ in range(101)]

    project.burst("--max-jobs", "50")

    assert sorted(Counter(job.result()[0] for job in jobs).values()) == [1, 50, 50]


@pytest.mark.parametrize("more", ["", "@task\nasync def idle(): ...\n"], ids=["main-thread", "loop"])
def test_no_prefetched_job_starts_in_an_executor_over_max_memory(project, more):
    project.write(SOURCE + more)
    jobs = [project.enqueue("work", 120 if number == 60 else 0) for number in range(100)]

    log = project.burst("--max-memory", "120")

    assert [job.result()[1] for job in jobs] == [0] * 100
    assert log.count("MB in use") == 1


@pytest.mark.parametrize("limit", [("--max-jobs", "2"), ("--max-memory", "120")], ids=["jobs", "memory"])
def test_a_long_job_in_an_executor_at_its_limit_does_not_delay_the_successor(project, limit):
    project.write(SOURCE, "threads")
    held = project.enqueue("hold")

    with project.worker(*limit):
        until(lambda: held.info().status == "running")
        first, _ = project.call("work", 120)
        second, _ = project.call("work")
        (project.folder / "go").touch()
        held.result(timeout=60)

    assert first != second


def test_an_app_that_is_over_max_memory_by_itself_runs_one_job_per_executor(project):
    project.write(SOURCE)
    jobs = [project.enqueue("work") for _ in range(2)]

    project.burst("--max-memory", "1")

    assert len({job.result()[0] for job in jobs}) == 2


def test_a_successor_names_a_working_directory_that_was_deleted(tmp_path):
    release = tmp_path / "release"
    release.mkdir()
    source = "import os\nfrom dibs.worker.loading import load_app\nos.rmdir(os.getcwd())\nload_app('jobs:app')"

    ran = subprocess.run([sys.executable, "-c", source], cwd=release, capture_output=True, text=True, check=False)

    assert "AppNotFound: The working directory has been deleted" in ran.stderr
