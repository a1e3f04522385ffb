"""Executors with threads and with event loops, their limits, and the worker's probes."""

import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from dibs import ResultCancelled
from tests.platforms import executor_coroutines as coroutines
from tests.platforms import executor_tasks as tasks
from tests.platforms.project import ROOT, SERVERS, has_ended
from tests.support.waiting import TIMEOUT, until


def outcome(job):
    return job.result(timeout=TIMEOUT)


def start_worker(project, file, *flags):
    url = f"sqlite:///{project.folder / 'queue.db'}"
    project.enter_context(closing(tasks.app))
    tasks.app.use(url)
    return project.start("dibs", "worker", file, "-p", "1", "-c", "2", *flags, DIBS_URL=url)


def probe(address):
    with closing(HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().read()


def cancel_in_all_slots(project, task):
    jobs = [task.enqueue(name) for name in "ab"]
    until(lambda: project.has("a") and project.has("b"))
    for job in jobs:
        job.cancel()
    for job in jobs:
        with pytest.raises(ResultCancelled):
            outcome(job)


def test_a_worker_with_threads_answers_probes_replaces_a_large_executor_and_cancels(project):
    worker = start_worker(project, tasks.__file__, "--max-memory", "200", "--metrics", "127.0.0.1:0")

    (address,) = re.findall(r"url=http://(\S+)/metrics", worker.output)
    until(lambda: probe(address) == b"ready\n")
    assert "Choose another address" in project.run("dibs", "worker", tasks.__file__, "--metrics", address, code=None)

    for _ in range(2):
        assert Path(outcome(tasks.wander.enqueue())).samefile(project.folder)

    left = outcome(tasks.leave_process.enqueue())
    executor = outcome(tasks.hoard.enqueue(200))
    assert outcome(tasks.hoard.enqueue(0)) != executor
    until(lambda: has_ended(executor) and has_ended(left))

    cancel_in_all_slots(project, tasks.spin)
    assert "executor killed" not in worker.output
    assert "executor died" not in worker.output


@pytest.mark.parametrize("loop", ["default", "selector"])
def test_coroutines_run_on_the_loop_that_the_app_chooses(project, loop):
    manual = (ROOT / "docs" / "reference" / "workers.md").read_text(encoding="utf-8")
    [choice] = [code for code in re.findall(r"```python\n(.*?)```", manual, re.DOTALL) if "Selector" in code]
    importing = f"import sys\nsys.path.append({str(ROOT)!r})\nfrom {coroutines.__name__} import app\n"
    project.write("chosen.py", choice + importing if loop == "selector" else importing)
    worker = start_worker(project, "chosen:app")

    if loop == "default":
        assert outcome(coroutines.start_process.enqueue()) == 5
    else:
        assert outcome(coroutines.has_selector.enqueue())
        if "postgresql" in SERVERS:
            assert outcome(coroutines.ask.enqueue(SERVERS["postgresql"])) == 42
    cancel_in_all_slots(project, coroutines.wait)

    worker.press_ctrl_c()
    assert worker.wait() == 0
    assert re.findall("WARNING.*|Traceback", worker.output) == []


def test_with_one_slot_an_idle_loop_leaves_the_main_thread_to_plain_jobs(project):
    start_worker(project, coroutines.__file__, "-c", "1")

    outcome(coroutines.has_selector.enqueue())

    assert outcome(coroutines.is_on_main_thread.enqueue())
