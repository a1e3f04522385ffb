"""A real worker hands a job over at its checkpoint, and keeps the checkpoint through every other end of a run."""

import signal
from contextlib import closing

import pytest

from dibs.model.checkpoints import read_saved
from tests.support.waiting import receive, until
from tests.worker.conftest import MODES

TASKS = """
def note(text):
    with open(HOME / "seen", "a") as file:
        print(text, file=file)

def wait_for(name):
    while not (HOME / name).exists():
        time.sleep(0.005)

@task
def walk(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> None:
    while not (HOME / "end").exists():
        note(last.value + 1)
        last.save(last.value + 1)
        time.sleep(0.001)

@task
def stall(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if not last.value:
        for item in range(1, 101):
            last.save(item)
        note("stalled")
        wait_for("end")
        return 0
    return last.value

@app.task(retries=9, timeout=1, backoff=dibs.Backoff(first=0.01))  # a starved run may overrun at any line
def overrun(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if last.value < 100:
        for item in range(1, 101):
            last.save(item)
        wait_for("end")
    return last.value

@task
def crash(until: int, *, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if not (HOME / "end").exists():
        last.save(min(last.value + 1, until))
        if dibs.current_job().crashes < 4:
            os._exit(1)
    return last.value

def import_rows(last, bad):
    for row in range(last.value, bad):
        last.save(row + 1)
    if dibs.current_job().crashes < 7:  # otherwise a broken guard would take minutes
        os._exit(1)

@task
def bad_row(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> None:
    import_rows(last, 30)

@task
def leak(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if last.value < 200:
        import_rows(last, last.value + 50)
    return last.value

@task
def fork(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if (pid := os.fork()) == 0:
        try:
            last.save(1)
        except dibs.UsageError:
            os._exit(7)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
"""
COROUTINE = """
@task
async def awalk(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> None:
    while not (HOME / "end").exists():
        note(last.value + 1)
        last.save(last.value + 1)
        await asyncio.sleep(0.001)

@task
async def abad_row(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> None:
    import_rows(last, 30)

@task
async def arecover(*, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> int:
    if not dibs.current_job().crashes:
        os._exit(1)
    for row in range(30):
        last.save(row + 1)
        await asyncio.sleep(0)
    return last.value
"""
APART = """
@task
def apart(kind: str, *, last: dibs.Checkpoint[int] = dibs.Checkpoint(0)) -> None:
    for work in (lambda: 1 / 0, lambda: walk(last=last)):
        other = threading.Thread(target=work) if kind == "thread" else gevent.Greenlet(work)
        other.start()
        other.join()
"""


def seen(project):
    path = project.folder / "seen"
    return path.read_text().split() if path.exists() else []


def stored_headers(project):
    with closing(project.app.broker.consume(["default"], limit=1)) as consumer:
        return receive(consumer, 1)[0].message.headers


def stop(worker):
    worker.signal(signal.SIGTERM)
    assert worker.wait() == 0


@pytest.mark.parametrize(("mode", "name"), [*((mode, "walk") for mode in MODES), ("loop", "awalk")])
def test_a_stop_interrupts_the_job_and_repeats_nothing(project, mode, name):
    project.write(TASKS + COROUTINE * (name == "awalk"), mode)
    job = project.enqueue(name)

    for _ in range(2):
        before = len(seen(project))
        with project.worker("--grace", "3600") as worker:
            until(lambda before=before: len(seen(project)) > before + 5)
            stop(worker)

    info = job.info()
    assert seen(project) == [str(item + 1) for item in range(len(seen(project)))]
    assert (info.status, info.attempt, info.error) == ("ready", 1, None)
    assert [run.outcome for run in info.runs] == ["interrupted"] * 2
    assert info.runs[0].started <= read_saved(stored_headers(project)).first_save <= info.runs[0].ended
    assert f"job handed over at its checkpoint job={job.id}" in worker.log
    assert "WARNING" not in worker.log


@pytest.mark.parametrize("kind", ["thread", "greenlet"])
def test_an_interruption_that_ends_a_thread_of_the_task_logs_no_traceback(project, kind):
    first = "import gevent.monkey; gevent.monkey.patch_all()\n" * (kind == "greenlet")
    project.write(TASKS + APART, "threads", first=first)
    job = project.enqueue("apart", kind)

    with project.worker("--grace", "3600") as worker:
        until(lambda: seen(project))
        stop(worker)

    assert [run.outcome for run in job.info().runs] == ["interrupted"]
    assert "ZeroDivisionError" in worker.log
    assert "JobInterrupted" not in worker.log


def test_the_end_of_the_grace_period_keeps_the_last_save_and_says_its_age(project):
    project.write(TASKS)
    job = project.enqueue("stall")
    with project.worker("--grace", "0") as worker:
        until(lambda: job.info().checkpoints == {"last": 100})
        stop(worker)

    project.burst()

    assert job.result(timeout=0) == 100
    assert "job was stopped before its next checkpoint" in worker.log
    assert " s ago" in worker.log


def test_the_retry_after_a_time_limit_continues(project):
    project.write(TASKS)

    with project.worker():
        assert project.call("overrun") == 100


def test_crashes_do_not_bury_a_job_that_gets_further(project):
    project.write(TASKS)

    with project.worker():
        assert project.call("crash", 99) == 5


def test_three_crashes_without_progress_bury_a_job_and_its_replay_continues(project):
    project.write(TASKS)
    job = project.enqueue("crash", 2)
    with project.worker():
        until(lambda: job.info().status == "dead")
        assert (job.info().reason, job.info().crashes) == ("crashed", 4)
        (project.folder / "end").touch()

        project.app.control.replay(job.id)

        assert job.result(timeout=60) == 2


@pytest.mark.parametrize(
    ("mode", "name"),
    [
        ("main-thread", "bad_row"),
        *((mode, "bad_row") for mode in [*list(MODES)[1:], "gevent"]),
        ("loop", "abad_row"),
    ],
)
def test_a_row_that_always_crashes_buries_its_job_however_quick_the_saves_are(project, mode, name):
    first = "import gevent.monkey; gevent.monkey.patch_all()\n" * (mode == "gevent")
    project.write(TASKS + COROUTINE * (name == "abad_row"), "threads" if first else mode, first=first)
    job = project.enqueue(name)

    with project.worker():
        until(lambda: job.info().status in ("done", "dead"))

    info = job.info()
    assert (info.reason, info.checkpoints) == ("crashed", {"last": 30})
    assert info.crashes <= 5  # four, unless the machine stalls
    assert info.error.startswith(f"Crash {info.crashes} of {info.crashes}. ")


def test_a_job_that_crashes_after_every_fifty_quick_rows_finishes(project):
    project.write(TASKS)

    with project.worker():
        assert project.call("leak") >= 200


def test_a_loop_goes_on_after_a_coroutine_has_waited_for_its_saves(project):
    project.write(TASKS + COROUTINE, "loop")

    with project.worker() as worker:
        assert project.call("arecover") == 30
        assert project.call("idle") is None
        stop(worker)


def test_a_forked_child_cannot_save(project):
    project.write(TASKS)

    with project.worker():
        assert project.call("fork") == 7
