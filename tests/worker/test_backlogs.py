"""A real worker with a backlog in full batches. Each job still runs as if it had come alone."""

import json

import pytest

from dibs.model.headers import TIMEOUT
from dibs.model.message import now_ms
from tests.support.workers import ROOT, Worker

JOBS = 300
#: The time limit of a job that hangs.
SHORT = 0.2
#: Stretches of each kind of task, and kinds that alternate. `other` is a second plain task.
PATTERN = ["plain"] * 9 + ["other", "plain", "awaited"] * 2 + ["awaited"] * 6 + ["other"] * 4
TASKS = """
    import contextvars, json
    from tests.support.batching import hold_outcomes

    hold_outcomes()
    OF_HOOK = contextvars.ContextVar("of_hook", default=None)
    OF_JOB = contextvars.ContextVar("of_job", default=None)
    RUNS = os.open(HOME / "runs", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @app.on_start
    def prepare():
        OF_HOOK.set("set")

    def run(number):
        seen = {
            "number": number,
            "id": dibs.current_job().id,
            "of_hook": OF_HOOK.get(),
            "of_job": OF_JOB.get(),
            "is_main": threading.current_thread() is threading.main_thread(),
        }
        OF_JOB.set(number)
        OF_HOOK.set("changed")
        os.write(RUNS, json.dumps(seen).encode() + b"\\n")
        return number

    @task
    def plain(number):
        return run(number)

    @task
    def other(number):
        return run(number)
"""
ASYNC = """
    @task
    async def awaited(number):
        run(number)
        if number % 2:
            await asyncio.sleep(0)
        return OF_JOB.get()
"""
#: What jobs leave on their asyncio task, and what the conversion of an argument sets.
TRACES = """
    import dataclasses

    OF_ARGUMENT = contextvars.ContextVar("of_argument", default=())
    borrowed = []

    @dataclasses.dataclass
    class Number:
        value: int

        def __post_init__(self):
            OF_ARGUMENT.set((*OF_ARGUMENT.get(), self.value))

    @task
    def converted(number: Number):
        run(number.value)
        return OF_ARGUMENT.get()

    @task
    async def borrowing(number: Number):
        run(number.value)
        borrowed.append(number.value)
        asyncio.current_task().add_done_callback(lambda _: borrowed.clear())
        return [*OF_ARGUMENT.get(), *borrowed[:-1]]
"""
FACTORY = """
    parents = []

    def make_task(loop, coroutine, **options):
        parents.append(asyncio.current_task(loop))
        return asyncio.Task(coroutine, loop=loop, **options)

    @app.on_start
    async def install():
        asyncio.get_running_loop().set_task_factory(make_task)

    @task
    def counted(number):
        run(number)
        return [len(parents), any(parents)]
"""
#: Only the job that hangs gets a short time limit, so no other job races it.
HANGING = """
    from tests.crash import gil

    @app.task(retries=0, timeout=600)
    def limited(number, how=None):
        run(number)
        while how == "sleep":
            time.sleep(0.01)
        if how == "hold the GIL":
            gil.hold_forever()
        return number
"""
HANGING_ASYNC = """
    @app.task(retries=0, timeout=600)
    async def limited_async(number, how=None):
        run(number)
        await asyncio.sleep(600 if how else 0)
        return number
"""


def drain(project, slots, **more):
    """Run all jobs, and return what each run has seen, in the order of their starts."""
    arguments = ("jobs:app", "--burst", "-p", "1", "-c", str(slots))
    env = {"PYTHONPATH": str(ROOT), **more}
    folder = project.folder
    with Worker(
        *arguments, directory=folder / "logs", env=env, cwd=folder, module="tests.support.batching"
    ) as worker:
        assert worker.wait(60) == 0
    return [json.loads(line) for line in (folder / "runs").read_text().splitlines()]


def enqueue(project, name, *arguments, **fields):
    return project.enqueue(name, *arguments, enqueued=now_ms(), **fields)  # without that time it fits no group


def check_others(project, jobs, hanging):
    """Check that only the job at this place has failed, at its time limit."""
    infos = [project.app.broker.ledger.job(job.id) for job in jobs]
    failed = infos.pop(hanging)
    assert (failed.status, failed.attempt) == ("dead", 1)
    assert "time limit" in failed.error
    assert {(info.status, info.attempt, info.crashes) for info in infos} == {("done", 1, 0)}
    assert all(job.result(timeout=0) == number for number, job in enumerate(jobs) if number != hanging)


@pytest.mark.parametrize("slots", [1, 3])
def test_beside_a_loop_each_job_runs_once_with_its_own_result_and_context(project, slots):
    project.write(TASKS + ASYNC)
    names = [PATTERN[number % len(PATTERN)] for number in range(JOBS)]
    jobs = [enqueue(project, name, number) for number, name in enumerate(names)]

    runs = drain(project, slots)

    started = [(run["number"], run["id"]) for run in runs]
    assert (started if slots == 1 else sorted(started)) == [(number, job.id) for number, job in enumerate(jobs)]
    assert [job.result(timeout=0) for job in jobs] == list(range(JOBS))
    assert {(run["of_hook"], run["of_job"]) for run in runs} == {("set", None)}
    assert {run["is_main"] for run in runs if names[run["number"]] != "awaited"} == {slots == 1}


def test_beside_a_loop_a_job_sees_nothing_of_the_argument_or_the_asyncio_task_before_it(project):
    project.write(TASKS + TRACES)
    jobs = [enqueue(project, "converted" if n % 20 < 15 else "borrowing", {"value": n}) for n in range(JOBS)]

    drain(project, 1)

    assert [list(job.result(timeout=0)) for job in jobs] == [[number] for number in range(JOBS)]


def test_an_apps_task_factory_makes_a_task_without_a_parent_for_each_job(project):
    project.write(TASKS + ASYNC + FACTORY)
    jobs = [enqueue(project, "counted" if number % 20 < 15 else "awaited", number) for number in range(JOBS)]

    drain(project, 1)

    seen = [job.result(timeout=0) for number, job in enumerate(jobs) if number % 20 < 15]
    assert seen == [[number + 1, False] for number in range(JOBS) if number % 20 < 15]


@pytest.mark.parametrize(("name", "slots"), [("limited", 1), ("limited", 3), ("limited_async", 1)])
def test_beside_a_loop_a_time_limit_ends_only_its_job(project, name, slots):
    project.write(TASKS + ASYNC + HANGING + HANGING_ASYNC)
    jobs = [enqueue(project, name, number) for number in range(100)]
    jobs.append(enqueue(project, name, 100, "sleep", headers={TIMEOUT: SHORT}))
    jobs += [enqueue(project, name, number) for number in range(101, 150)]

    runs = drain(project, slots)

    assert sorted(run["number"] for run in runs) == list(range(len(jobs)))
    check_others(project, jobs, 100)


@pytest.mark.parametrize("more", ["", ASYNC], ids=["without-loop", "beside-loop"])
def test_a_job_that_holds_the_gil_after_short_jobs_is_killed_and_blamed_alone(project, more):
    project.write(TASKS + HANGING + more)
    jobs = [enqueue(project, "limited", number) for number in range(100)]
    jobs.append(enqueue(project, "limited", 100, "hold the GIL", headers={TIMEOUT: SHORT}))
    jobs += [enqueue(project, "limited", number) for number in range(101, 150)]

    runs = drain(project, 1, DIBS_TEST_READS_MIRROR="1")

    assert sorted(run["number"] for run in runs) == list(range(len(jobs)))
    check_others(project, jobs, 100)
