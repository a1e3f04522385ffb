"""Hooks and `find_task` in a worker's processes."""

import pytest

from dibs import JobFailed


@pytest.mark.parametrize("mode", ["main-thread", "threads"])
def test_a_worker_without_a_loop_runs_a_coroutine_task_that_it_finds_later(project, mode):
    project.write(
        """
        from contextlib import asynccontextmanager

        async def nap(seconds: int):
            await asyncio.sleep(seconds)
            return entered

        app = dibs.Dibs(find_task=lambda name: app.task(retries=0)(nap))
        entered = []

        @app.around
        @asynccontextmanager
        async def session(job):
            entered.append(job.id)
            yield
        """,
        mode,
    )

    with project.worker():
        assert project.call("nap", 0) == ["job-1"]
        with pytest.raises(JobFailed, match="time limit"):
            project.enqueue("nap", 600, headers={"dibs-timeout": 0.05}).result(timeout=60)


def test_a_forked_child_does_not_leave_its_parents_managers(project):
    project.write("""
        @app.around
        class Transaction:
            def __init__(self, job): ...
            def __enter__(self): ...
            def __exit__(self, *raised):
                print("transaction ended")

        @task
        def fork():
            if pid := os.fork():
                os.waitpid(pid, 0)
    """)
    project.enqueue("fork")

    assert project.burst().count("transaction ended") == 1


def test_a_worker_does_not_start_with_an_async_hook_and_a_sync_task(project):
    project.write("""
        from contextlib import asynccontextmanager

        @app.around
        @asynccontextmanager
        async def session(job):
            yield

        @task
        def plain(): ...
    """)

    with project.worker() as worker:
        assert worker.wait(60) != 0
    assert "session is async, so it cannot wrap the plain function jobs.plain" in worker.log
