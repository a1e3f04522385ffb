"""A thread belongs to a job only if it was given the job's context, also where Python's threads inherit theirs."""

import json
import os
import subprocess
import sys

import pytest

#: Each way is taken by two jobs, of which the first starts the thread.
THREADS = """
import contextvars, functools, queue
from concurrent.futures import Future, ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
import anyio.to_thread, asgiref.sync

tenant = contextvars.ContextVar("tenant", default=None)
pool, shared_pool = ThreadPoolExecutor(1), functools.cache(lambda: ThreadPool(1))

def whose():
    try:
        return [dibs.current_job().id, tenant.get()]
    except dibs.UsageError:
        return [None, tenant.get()]

async def awhose():
    return whose()

@functools.cache
def helper():
    requests = queue.Queue()
    def serve():
        while True:
            requests.get().set_result(whose())
    threading.Thread(target=serve, daemon=True).start()
    return requests

def in_helper():
    helper().put(answer := Future())
    return answer.result()

def in_thread(**options):
    answer = Future()
    threading.Thread(target=lambda: answer.set_result(whose()), **options).start()
    return answer.result()

@task
async def look():
    tenant.set(dibs.current_job().id)
    without = {
        "run_in_executor": await asyncio.get_running_loop().run_in_executor(None, whose),
        "pool": pool.submit(whose).result(),
        "loop in a pool": pool.submit(lambda: asyncio.run(awhose())).result(),
        "multiprocessing": shared_pool().apply(whose),
        "helper": in_helper(),
        "thread": in_thread(),
    }
    given = {
        "to_thread": await asyncio.to_thread(whose),
        "copy": pool.submit(contextvars.copy_context().run, whose).result(),
        "context": in_thread(context=contextvars.copy_context()),
        "anyio": await anyio.to_thread.run_sync(whose),
        "asgiref": await asgiref.sync.sync_to_async(whose)(),
    }
    wrong = [way for way, seen in without.items() if seen != [None, None]]
    return wrong + [way for way, seen in given.items() if seen != [dibs.current_job().id] * 2]
"""
DRAINS = """
import json
from dibs.testing import Sandbox
from jobs import app, look

def run(drain):
    jobs = [look.enqueue(), look.enqueue()]
    drain()
    return [job.result(0) for job in jobs]

drained = run(app.drain)
with Sandbox() as sandbox:
    print(json.dumps(drained + run(sandbox.drain)))
"""


@pytest.mark.parametrize("inherits", ["0", "1"])
def test_a_thread_in_a_worker_has_only_the_context_that_it_was_given(project, inherits):
    project.write(THREADS)

    with project.worker(PYTHON_THREAD_INHERIT_CONTEXT=inherits):
        assert [project.call("look"), project.call("look")] == [[], []]


def test_a_thread_in_a_drain_or_a_sandbox_inherits_no_job(project):
    project.write(THREADS)
    environment = os.environ | {"PYTHON_THREAD_INHERIT_CONTEXT": "1", "DIBS_URL": "memory://"}

    printed = subprocess.check_output([sys.executable, "-c", DRAINS], cwd=project.folder, env=environment, timeout=60)

    assert json.loads(printed) == [[]] * 4
