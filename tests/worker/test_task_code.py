"""Exits, forks, background processes and gevent work in a task as they do in a program."""

import os
import signal

import pytest

from dibs import JobFailed
from tests.support.waiting import until
from tests.support.workers import is_alive
from tests.worker.conftest import MODES

FORK = """
@task
def fork(code):
    if (child := os.fork()) == 0:
        print("child says", code, end=";")
        return exec(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""
ENDS = {"sys.exit()": 0, "sys.exit(3)": 3, "sys.exit('no')": 1, "1 / 0": 1, "pass": 0}
NEIGHBOUR = """
@task
async def neighbour():
    (HOME / "started").touch()
    while not (HOME / "go").exists():
        await asyncio.sleep(0.01)
    return os.getpid()

@task
async def gather(code):
    async def part():
        return eval(code)
    return await asyncio.gather(part())
"""


@pytest.mark.parametrize("mode", MODES)
def test_a_forked_child_ends_when_it_leaves_the_task(project, mode):
    project.write(FORK, mode)

    with project.worker() as worker:
        assert {code: project.call("fork", code) for code in ENDS} == ENDS

    assert [worker.log.count(f"child says {code};") for code in ENDS] == [1] * len(ENDS)


def test_a_coroutine_that_exits_forks_or_stops_the_loop_leaves_its_neighbour_alone(project):
    project.write(FORK + NEIGHBOUR, "loop")
    neighbour = project.enqueue("neighbour")

    with project.worker() as worker:
        until((project.folder / "started").exists)
        (executor,) = worker.executors
        with pytest.raises(JobFailed, match="SystemExit: no licence"):
            project.call("gather", "sys.exit('no licence')")
        project.call("gather", "sys.exit(0)")
        project.call("gather", "asyncio.get_running_loop().stop()")
        assert {code: project.call("gather", f"fork({code!r})")[0] for code in ENDS} == ENDS
        (project.folder / "go").touch()

        assert neighbour.result(timeout=60) == executor


def test_cancelling_all_asyncio_tasks_costs_the_neighbour_no_attempt(project):
    project.write(NEIGHBOUR, "loop")
    neighbour = project.enqueue("neighbour")

    with project.worker() as worker:
        until((project.folder / "started").exists)
        project.enqueue("gather", "[each.cancel() for each in asyncio.all_tasks()]")
        until(lambda: "executor died" in worker.log)
        (project.folder / "go").touch()

        assert neighbour.result(timeout=60)
    assert "cancelled asyncio tasks that it did not start" in worker.log


def test_a_background_process_is_logged_when_it_is_killed_and_survives_in_its_own_session(project):
    project.write("""
        @task
        def start():
            return [subprocess.Popen(["sleep", "100"], start_new_session=own).pid for own in (False, True)]
    """)
    job = project.enqueue("start")

    log = project.burst("--max-jobs", "1")

    killed, kept = job.result()
    assert is_alive(kept)
    os.kill(kept, signal.SIGKILL)
    until(lambda: not is_alive(killed))
    assert log.count("background process killed") == 1
    assert f"start_new_session=True pid={killed} program=sleep" in log


@pytest.mark.parametrize("mode", MODES)
def test_slots_time_limits_and_cancelling_work_under_gevent(project, mode):
    slots = 3 if MODES[mode][1] else 1
    project.write(
        f"""
        barrier = threading.Barrier({slots})

        @task
        def meet():
            logging.info("waiting")
            return barrier.wait()

        @task
        def wait():
            (HOME / "started").touch()
            time.sleep(1000)

        @app.task(retries=0, timeout=0.05)
        def slow(code):
            exec(code)
        """,
        mode,
        first="from gevent import monkey; monkey.patch_all()\n",
    )
    jobs = [project.enqueue("meet") for _ in range(2 * slots)]

    with project.worker() as worker:
        assert {job.result(timeout=60) for job in jobs} == set(range(slots))
        for code in ("time.sleep(1000)", "while True: time.time()"):
            with pytest.raises(JobFailed, match="JobTimeout"):
                project.call("slow", code)
        waiting = project.enqueue("wait")
        until((project.folder / "started").exists)
        waiting.cancel()
        until(lambda: "job cancelled" in worker.log)
        worker.signal(signal.SIGTERM)

        assert worker.wait() == 0
    assert "killed" not in worker.log


def test_other_green_threads_are_refused_with_the_reason(project):
    project.write(FORK + "threading.get_ident = lambda real=threading.get_ident: real()\n", "threads")

    with project.worker("--burst") as worker:
        assert worker.wait() == 2

    assert "Start the worker with -c 1" in worker.log


@pytest.mark.parametrize("first", ["", "from gevent import monkey; monkey.patch_all(thread=False)\n"])
def test_sync_functions_beside_a_loop_run_when_gevent_patches_late_or_in_part(project, first):
    project.write("@task\ndef do(code): exec(code)\n", "loop", first=first)

    with project.worker() as worker:
        if not first:
            project.call("do", "from gevent import monkey; monkey.patch_all()")
        jobs = [project.enqueue("do", "time.sleep(0.02)") for _ in range(9)]

        assert [job.result(timeout=60) for job in jobs] == [None] * 9
    assert ("patch at import instead" in worker.log) == (not first)
