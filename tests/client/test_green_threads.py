"""Under gevent and eventlet, each call works or names the library, and a waiting call lets other greenlets run."""

import subprocess
import sys

import pytest

from tests.support.waiting import TIMEOUT

PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
START = """
import asyncio, fcntl, glob, sqlite3, sys, threading
from dibs import Dibs, Every, ResultPending, UsageError
library, url, namespace = sys.argv[1:]
app = Dibs(url, namespace=namespace, handover_timeout=3600)
work, once = app.task(name="work")(lambda *_: 7), app.task(name="once", unique=True)(lambda: 7)
job, control = work.enqueue(), app.control
"""
CALLS = """
def wait_briefly():
    try:
        job.result(timeout=0.2)
    except ResultPending:
        pass

def wait_for_a_greenlet():
    job.status()
    (draining := threading.Timer(0.1, app.drain)).start()
    assert job.result() == 7
    draining.join()

async def drain_on_a_loop():
    app.drain()

for call in '''
    work.enqueue().cancel() once.enqueue() work.enqueue(work.prepare().output) work.using(delay=60).enqueue()
    job.status() job.info() app.jobs() wait_briefly() wait_for_a_greenlet() list(job.watch()) app.drain()
    control.queues() control.workers() control.errors() control.tasks() control.audit() control.dead("default")
    control.pause("default") control.resume("default") control.pause_task("work") control.paused_tasks()
    control.purge("default") app.schedules.put("work",Every(minutes=1),work.prepare()) app.close() work.enqueue()
    asyncio.run(job.aresult()) asyncio.run(control.aqueues()) asyncio.run(drain_on_a_loop())
'''.split():
    try:
        eval(call)
    except UsageError as error:
        assert library in str(error) and (url.startswith("amqp") or "loop" in call), (call, error)
"""
LOCKS = """
connection = sqlite3.connect(app.broker.location)
for call in work.enqueue, once.enqueue, job.cancel, app.close, work.enqueue:
    connection.execute("BEGIN IMMEDIATE")
    committing = threading.Timer(0.4, connection.commit)
    committing.start()
    call()
    committing.join()

(path,) = glob.glob(app.broker.location + "*/line")
fcntl.flock(turn := open(path), fcntl.LOCK_EX)  # as a worker that waits for a greenlet's transaction
threading.Timer(0.1, turn.close).start()
work.enqueue()
"""
COROUTINES = """
async def main():
    waiting = await work.aenqueue()
    threading.Timer(0.1, waiting.cancel).start()
    assert [info.status async for info in waiting.watch()][-1] == "cancelled"
    threading.Timer(0.1, job.cancel).start()
    (error,) = await asyncio.gather(job.aresult(), return_exceptions=True)
    assert type(error).__name__ == "ResultCancelled", error

asyncio.run(main())
"""
PAGE = """
import time
from dibs.dashboard import dashboard, site, view
site._TIMEOUT, sent, render = 3600, [], view.Renderer.page  # its timer must not wake the loop
view.Renderer.page = lambda *args, **kwargs: time.sleep(0.1) or render(*args, **kwargs)  # as if it read from a server

async def send(message):
    sent.append(message)

scope = {"type": "http", "method": "GET", "scheme": "http", "path": "/jobs", "query_string": b"", "headers": []}
asyncio.run(dashboard(app, is_guarded=True, polling=True)(scope, asyncio.Queue().get, send))
assert sent[0]["status"] == 200, sent
"""
SHOP = """
import asyncio, os, time

@app.task
def count(left):
    count.enqueue(left - 1) if left else os.mkdir("done")

def main():
    with app.worker():
        count.enqueue(2)
        while not os.path.exists("done"):
            time.sleep(0.02)

async def amain():
    async with app.worker():
        assert await (await count.aenqueue(0)).aresult() is None
"""


def run(library, code, url, namespace=""):
    run_python(PATCHES[library] + START + code, library, url, namespace)


def run_python(*arguments):
    command = [sys.executable, "-Wignore", "-c", *arguments]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert (ran.returncode, "Traceback" in ran.stderr) == (0, False), ran.stderr


@pytest.mark.parametrize("library", PATCHES)
def test_each_call_works_or_names_the_library(shared_world, library):
    run(library, CALLS, shared_world.url, getattr(shared_world, "namespace", ""))


@pytest.mark.parametrize("library", PATCHES)
def test_a_call_that_waits_for_sqlite_lets_the_holder_of_the_lock_run(tmp_path, library):
    run(library, LOCKS, f"sqlite:///{tmp_path}/jobs.db")


@pytest.mark.parametrize("code", [COROUTINES, PAGE], ids=["calls", "dashboard"])
@pytest.mark.parametrize("library", PATCHES)
def test_a_greenlet_wakes_the_coroutine_that_waits_for_it(tmp_path, library, code):
    run(library, code, f"sqlite:///{tmp_path}/jobs.db")


@pytest.mark.parametrize("library", PATCHES)
def test_a_patched_coroutine_embeds_a_worker(library, tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(f"{PATCHES[library]}\nimport dibs\napp = dibs.Dibs('sqlite:///jobs.db'){SHOP}")
    monkeypatch.chdir(tmp_path)

    run_python("import shop; shop.asyncio.run(shop.amain())")


@pytest.mark.parametrize("library", PATCHES)
def test_a_patched_app_embeds_a_worker_whose_jobs_enqueue(shared_world, library, tmp_path, monkeypatch):
    settings = f"{shared_world.url!r}, namespace={getattr(shared_world, 'namespace', '')!r}"
    (tmp_path / "shop.py").write_text(f"{PATCHES[library]}\nimport dibs\napp = dibs.Dibs({settings}){SHOP}")
    monkeypatch.chdir(tmp_path)

    run_python("import shop; shop.main()")
