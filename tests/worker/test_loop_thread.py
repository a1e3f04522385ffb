"""With one slot, work on the event loop never changes its thread, and an idle loop lends the main thread."""

import pytest

from tests.worker.conftest import STOCK, error_of

WORK = (
    STOCK
    + """
import signal, socket, threading

threads, ticked, ended = set(), threading.Event(), threading.Event()
ours, theirs = socket.socketpair()

def tick(*_):
    threads.add(threading.get_ident())
    ticked.set()

async def as_task():
    while not ended.is_set():
        tick()
        await asyncio.sleep(0.01)

def as_timer():
    tick()
    return ended.is_set() or loop.call_later(0.01, as_timer)

def as_callback():
    tick()
    return ended.is_set() or loop.call_soon(as_callback)

def as_reader():
    tick()
    theirs.send(b"x")
    loop.add_reader(ours, lambda: loop.remove_reader(ours) if ended.is_set() else tick())

def as_signal():
    tick()
    loop.add_signal_handler(signal.SIGWINCH, tick)

@task
async def leave(kind):
    global loop, kept
    loop = asyncio.get_running_loop()
    kept = loop.create_task(as_task()) if kind == "task" else globals()["as_" + kind]()

@task
def submit(kind):
    asyncio.run_coroutine_threadsafe(leave(kind), loop).result(60)

@task
def watch():
    ticked.clear()
    os.kill(os.getpid(), signal.SIGWINCH)
    assert ticked.wait(60)
    return len(threads)

@task
async def end():
    ended.set()
    await asyncio.sleep(0.1)
    return len(threads)

@task
def is_on_main():
    return threading.current_thread() is threading.main_thread()

app.on_stop(lambda: db.close())
"""
)
UVLOOP = "import uvloop\nasyncio.set_event_loop_policy(uvloop.EventLoopPolicy())\n"


def run(project, source, *calls):
    project.write(source)
    jobs = [project.enqueue(*call.split()) for call in calls]
    return jobs, project.burst()


@pytest.mark.parametrize(
    ("kind", "more", "named"),
    [
        ("task", "", "the asyncio task as_task"),
        ("timer", "", "a timer or a callback"),
        ("callback", "", "a timer or a callback"),
        ("reader", "", "a connection or a server"),
        ("signal", "", "a signal handler"),
        ("timer", UVLOOP, "work that uvloop does not show"),
    ],
    ids=["task", "timer", "callback", "reader", "signal", "uvloop"],
)
def test_work_that_an_async_job_leaves_keeps_the_main_thread_for_good(project, kind, more, named):
    (*jobs, failing), _ = run(
        project, WORK + more, "is_on_main", f"leave {kind}", "watch", "end", "is_on_main", "count"
    )

    assert [job.result(timeout=60) for job in jobs] == [True, None, 1, 1, False]
    assert f"because the event loop keeps the main thread for {named}" in error_of(failing)


@pytest.mark.parametrize("more", ["", UVLOOP], ids=["asyncio", "uvloop"])
def test_a_signal_handler_of_a_start_hook_runs_during_a_sync_job(project, more):
    hook = "@app.on_start\ndef listen():\n    global loop\n    loop = asyncio.get_running_loop()\n    as_signal()\n"

    jobs, _ = run(project, WORK + more + hook, "watch", "is_on_main")

    assert [job.result(timeout=60) for job in jobs] == [1, False]


def test_work_that_a_sync_job_leaves_stays_on_its_thread_too(project):
    jobs, log = run(project, WORK, "fetch", "submit task", "watch", "end", "count")

    assert [job.result(timeout=60) for job in jobs] == [1, None, 1, 1, 1]
    assert log.count("add an async on_start hook work=the asyncio task as_task") == 1
    assert "Traceback" not in log, "the stop hook has the main thread"


def test_a_timer_that_a_sync_job_leaves_does_not_take_the_main_thread_from_async_jobs(project):
    jobs, log = run(project, WORK, "fetch", "submit timer", "watch", "count", "fetch", "is_on_main")

    assert [job.result(timeout=60) for job in jobs] == [1, None, 1, 1, 1, False]
    assert "WARNING" not in log


def test_an_async_stop_hook_awaits_a_task_on_that_tasks_thread(project):
    more = """
@app.on_stop
async def finish():
    await end()
    print(f"the task has had {len(threads)} thread")
"""
    _, log = run(project, WORK.replace("app.on_stop(lambda: db.close())", more), "fetch", "submit task")

    assert "the task has had 1 thread" in log


def test_work_that_has_ended_or_ends_at_once_leaves_the_main_thread_to_sync_jobs(project):
    more = """
@task
async def visit():
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
    async with server, asyncio.timeout(600):
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.close()
    asyncio.create_task(asyncio.sleep(0.01))
"""
    jobs, _ = run(project, WORK + more, "visit", "count", "visit", "count")

    assert [job.result(timeout=60) for job in jobs] == [None, 1, None, 1]


OWN_LOOPS = """
loops = []

@task
def set_loop():
    asyncio.set_event_loop(asyncio.new_event_loop())

@task
def handle_signal():
    import signal
    asyncio.get_event_loop().add_signal_handler(signal.SIGUSR1, print)

@task
def use_loop():
    loops.append(asyncio.get_event_loop())
    return loops[-1].run_until_complete(asyncio.sleep(0, len(set(loops))))

@task
def unset_loop():
    asyncio.run(asyncio.sleep(0))

@task
def close_loop():
    asyncio.get_event_loop().close()
"""


@pytest.mark.parametrize(
    ("before", "counts"),
    [
        (["set_loop", "use_loop", "leave timer"], [1, 1, 2, 3]),
        (["leave timer"], [1, 2, 3]),
        (["set_loop", "handle_signal", "leave timer"], [1, 2, 3]),
        (["fetch", "set_loop", "submit timer", "use_loop", "fetch"], [1, 1, 2, 3]),
    ],
)
def test_sync_jobs_take_their_own_loop_to_the_other_thread(project, before, counts):
    calls = [*before, "use_loop", "close_loop", "use_loop", "close_loop", "unset_loop", "use_loop", "is_on_main"]

    jobs, _ = run(project, WORK + OWN_LOOPS, *calls)

    results = [job.result(timeout=60) for job in jobs]
    assert [result for call, result in zip(calls, results, strict=True) if call == "use_loop"] == counts
    assert results[-1] is False


def test_a_loop_that_runs_on_a_thread_of_the_app_is_not_handed_over(project):
    more = """
asyncio.set_event_loop(background := asyncio.new_event_loop())
threading.Thread(target=background.run_forever, daemon=True).start()
asyncio.run_coroutine_threadsafe(asyncio.sleep(0), background).result()

@task
def has_loop():
    try:
        return bool(asyncio.get_event_loop())
    except RuntimeError:
        return False
"""

    jobs, _ = run(project, WORK + more, "leave timer", "has_loop")

    assert jobs[-1].result(timeout=60) is False
