"""A decorator above a task or a consumer, which its jobs would skip, is an error."""

import pytest

from tests.worker.conftest import error_of

GUARDS = """
import functools

def bare(function):
    return lambda *args: function(*args)

def guarded(function):
    return functools.wraps(function)(bare(function))
"""


@pytest.mark.parametrize(
    ("guard", "register"),
    [
        ("guarded", "app.task(schedule=dibs.Every(seconds=1))"),
        ("bare", "app.task(schedule=dibs.Every(seconds=1))"),
        ("guarded", "app.consumer('default')"),
    ],
)
def test_a_worker_starts_only_with_the_decorator_below(project, guard, register):
    source = GUARDS + "@{}\n@{}\ndef clean(message=None): ...\n"
    project.write(source.format(guard, register))

    with project.worker() as worker:
        assert worker.wait(60) != 0

    assert "Jobs would skip the decorator jobs.bare of jobs.clean" in worker.log
    project.write(source.format(register, "guarded") + "# another size, so Python compiles it again\n")
    project.burst()


def test_each_job_of_a_task_that_is_loaded_later_fails(project):
    (project.folder / "late.py").write_text("from jobs import *\n@guarded\n@app.task(name='jobs.a')\ndef a(): ...")
    find = "lambda name: __import__('late') and app.tasks[name]"
    project.write(f"{GUARDS}\napp = dibs.Dibs(defaults={{'retries': 0}}, find_task={find})\n")
    jobs = [project.enqueue("a") for _ in range(2)]

    project.burst()

    assert all("Jobs would skip the decorator" in error_of(job) for job in jobs)
