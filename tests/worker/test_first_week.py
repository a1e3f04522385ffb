"""An async task or a library's log handler breaks no other task, and an error that the worker causes says so."""

import pytest

from tests.support.waiting import until
from tests.worker.conftest import STOCK, error_of


def test_with_one_slot_sync_and_async_tasks_use_what_the_start_has_made(project):
    more = """
own = asyncio.new_event_loop()
asyncio.set_event_loop(own)
logging.getLogger("library").addHandler(logging.StreamHandler())

@task
def use_own_loop():
    assert asyncio.get_event_loop() is own
    return own.run_until_complete(asyncio.sleep(0, 1)) * asyncio.run(asyncio.sleep(0, 1))

@task
def use_executors_loop():
    assert loop.is_running()
    loop.call_soon_threadsafe(loop.stop)
    return asyncio.run_coroutine_threadsafe(asyncio.sleep(0.01, 1), loop).result(60)

@task
def stay_in_own_loop():
    logging.getLogger("shop").info("parcel packed")
    asyncio._set_running_loop(own)
    return 1
"""
    project.write(STOCK + more)
    names = [*["count", "fetch", "use_own_loop", "use_executors_loop"] * 20, "stay_in_own_loop", "fetch"]
    jobs = [project.enqueue(name) for name in names]

    log = project.burst()

    assert {job.result(timeout=60) for job in jobs} == {1}
    assert log.count("parcel packed") == len(project.log_of(jobs[-2])) == 1
    assert "WARNING" not in log


def test_a_blocked_sync_task_beside_an_async_one_is_stopped_without_a_new_executor(project):
    source = """
    @task
    def hang():
        (HOME / "started").touch()
        time.sleep(600)

    limited = app.task(name="jobs.limited", timeout=0.05, retries=0)(lambda: time.sleep(600))
    pid = app.task(name="jobs.pid")(lambda: os.getpid())
    """
    project.write(source, "beside-loop")

    with project.worker():
        before, job = project.call("pid"), project.enqueue("hang")
        until((project.folder / "started").exists)
        job.cancel()

        assert "JobTimeout" in error_of(project.enqueue("limited"))
        assert project.call("pid") == before


@pytest.mark.parametrize(
    ("more", "slots", "cause"),
    [
        ("", "2", "the worker's -c is above 1"),
        ("@app.on_start\nasync def open_pool(): ...\n", "1", "the on_start hook open_pool is async"),
        ("app.on_start(lambda: asyncio.create_task(asyncio.sleep(600)) and None)", "1", "the task jobs.fetch is"),
    ],
    ids=["slots", "async hook", "background task"],
)
def test_a_task_that_fails_on_a_thread_names_the_cause(project, more, slots, cause):
    project.write(STOCK + more)
    job = project.enqueue("count")

    log = project.burst("-c", slots)

    assert f"on threads here, because {cause}" in error_of(job)
    assert cause in log


def test_a_sync_job_that_runs_the_executors_loop_is_told_why_it_cannot(project):
    project.write(STOCK + "@task\ndef run_loop():\n    loop.run_until_complete(loop.create_future())\n")
    *_, job = [project.enqueue(name) for name in ("fetch", "run_loop")]

    project.burst()

    assert "because the task jobs.fetch is async. Give plain tasks their own" in error_of(job)


def test_a_start_hook_that_fails_inside_the_loop_names_the_async_task(project):
    project.write(STOCK + "app.on_start(lambda: asyncio.run(asyncio.sleep(0)))")

    with project.worker() as worker:
        assert worker.wait(60) != 0

    assert "inside an event loop here, because the task jobs.fetch is async" in worker.log


def test_a_breakpoint_leads_to_its_fix(project):
    source = """
    import pdb

    @task
    def halt():
        breakpoint()
        return 1

    @task
    async def trace():
        pdb.set_trace()
        return 1

    @task
    def fail():
        raise ValueError("thread 7 is closed")
    """
    project.write(source)
    jobs = [project.enqueue(name) for name in ("halt", "trace", "fail")]

    log = project.burst("--max-jobs", "1")  # once pdb has quit, it ignores the later breakpoints of its process

    assert ['"Debugging a task"' in error_of(job) for job in jobs] == [True, True, False]
    assert log.count("A worker has no terminal") == 4, "in each summary and each traceback"
