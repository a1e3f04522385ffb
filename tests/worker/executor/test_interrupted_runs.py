"""A real executor's reports about time limits, cancels and start marks. The test plays the supervisor."""

import itertools
import math
import time
from collections import deque

import pytest

from dibs.model.message import Delivery
from dibs.outcome import Cancelled, Done, Released
from dibs.worker.frames import Finished, Lingering, Ready, Setup, StartAnswer, Starting, StartRequest, TimerStarted
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from tests.support.waiting import job, until

SOURCE = """
def leave_a_thread():
    def upload():
        while (HOME / "uploading").exists():
            time.sleep(0.01)
    threading.Thread(target=upload, daemon=False).start()

{define} export():
    try:
        (HOME / "uploading").touch()
        while True:
            {sleep}(0.01)
    except BaseException:
        (HOME / "uploading").touch()
        leave_a_thread()

{define} nothing(): ...

{define} charge():
    (HOME / "charged").touch()

app.task(name="once", on_crash="bury")(charge)
app.task(name="endless")(export)
app.task(name="timed", timeout=0.05)(export)
app.task(name="retried", timeout=600, retries=2, backoff=dibs.Backoff(first=10, jitter=False))(nothing)
app.task(name="single", timeout=900, retries=0)(nothing)
"""
SYNC = SOURCE.format(define="def", sleep="time.sleep")
ASYNC = SOURCE.format(define="async def", sleep="await asyncio.sleep")
#: The tasks and the number of slots.
POOLS = {"main-thread": (SYNC, 1), "threads": (SYNC, 2), "loop": (ASYNC, 2)}


class DrivenExecutor:
    def __init__(self, setup):
        self.handle = ExecutorHandle(setup)
        self._numbers = itertools.count(1)
        self._frames = deque()

    def run(self, task, **fields):
        delivery = Delivery(message=job("default", task=task, **fields), receipt=None)
        self.handle.start(self._numbers, [delivery])

    def poll(self):
        self.handle.link.flush()
        if self.handle.cancels.deadlines:
            self.handle.cancels.wake(time.monotonic())
        self._frames += self.handle.link.read(is_ready=True)
        assert not self.handle.link.is_silent, self._frames
        return self._frames

    def next_of(self, *kinds):
        """Return the next frame of one of these kinds."""
        while True:
            until(self.poll)
            frame = self._frames.popleft()
            if isinstance(frame, Finished):
                self.handle.finish(frame.number)
            if isinstance(frame, kinds):
                return frame


@pytest.fixture(params=POOLS)
def executor(request, project, monkeypatch):
    source, slots = POOLS[request.param]
    project.write(source)
    monkeypatch.chdir(project.folder)
    made = DrivenExecutor(Setup("jobs:app", "memory://", slots))
    try:
        made.next_of(Ready)
        yield made
    finally:
        made.handle.process.kill()
        made.handle.process.reap(is_waiting=True)
        made.handle.close()


@pytest.mark.parametrize("executor", ["main-thread", "loop"], indirect=True)
def test_the_retry_after_a_kill_depends_on_each_jobs_own_task_and_attempt(executor):
    announced = []

    for task, attempt in [("retried", 1), ("single", 1), ("retried", 2), ("retried", 3), ("retried", 1)]:
        executor.run(task, attempt=attempt)
        timer = executor.next_of(TimerStarted)
        announced.append((timer.timeout, timer.delay))
        executor.next_of(Finished)

    assert announced == [(600, 10), (900, None), (600, 20), (600, None), (600, 10)]


def test_a_job_that_must_not_repeat_runs_only_after_its_mark_is_stored(executor, project):
    def ask(**fields):
        executor.run("once", **fields)
        return executor.next_of(StartRequest, Finished).number

    for number, fields in enumerate([{}, {"expires": 1}], 1):  # an expiry must not hide the answer
        executor.handle.link.post(StartAnswer(ask(**fields), Released()))
        assert executor.next_of(Starting, Finished) == Finished(number, Released())
    executor.handle.cancels.request([ask()], math.inf)
    assert executor.next_of(Starting, Finished) == Finished(3, Cancelled())
    assert not (project.folder / "charged").exists()

    executor.handle.link.post(StartAnswer(ask(), None))

    assert executor.next_of(Starting, Finished) == Starting(4)
    assert isinstance(executor.next_of(Finished).outcome, Done)
    assert (project.folder / "charged").exists()


def cancel(executor, uploading):
    executor.run("endless")
    executor.poll()
    until(uploading.exists)
    executor.handle.cancels.request([1], math.inf)
    return executor.next_of(Lingering, Finished)


def time_out(executor, _):
    for _ in range(20):  # on a busy machine, the limit can pass before the function begins
        executor.run("timed")
        report = executor.next_of(Lingering, Finished)
        if isinstance(report.outcome, Done):
            break
    return report


@pytest.mark.parametrize("interrupt", [cancel, time_out])
def test_an_interrupted_job_is_not_finished_while_its_thread_runs(executor, project, interrupt):
    uploading = project.folder / "uploading"

    report = interrupt(executor, uploading)

    assert isinstance(report, Lingering)
    uploading.unlink()
    assert executor.next_of(Finished) == Finished(report.number, report.outcome)
