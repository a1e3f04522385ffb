"""`adrain` and `aadvance`: jobs on the event loop of the test."""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar

import anyio
import pytest

from dibs import BadOption, Checkpoint, Dead, Done, Released, UsageError
from dibs.execution.caller_loop import CallerLoop
from dibs.testing import Sandbox
from tests.support.waiting import TIMEOUT, until

pytestmark = pytest.mark.anyio

TENANT = ContextVar("tenant", default="none")


@pytest.fixture(params=["sandbox", "app"])
def adrain(request):
    return request.getfixturevalue(request.param).adrain


@pytest.fixture
def events(app):
    seen = []

    @app.on_start
    @asynccontextmanager
    async def resources():
        async with anyio.create_task_group():  # must be left in the task that entered it
            seen.append("start")
            yield
            await asyncio.sleep(0)
        seen.append("stop")

    return seen


def is_draining():
    return any(thread.name == "dibs-drain" for thread in threading.enumerate())


async def test_async_tasks_and_hooks_run_on_the_loop_and_sync_tasks_off_it(adrain, app, events):
    loop, loops = asyncio.get_running_loop(), []

    async def note():
        loops.append(asyncio.get_running_loop())

    @app.task(name="plain")
    def plain():
        asyncio.run_coroutine_threadsafe(note(), loop).result(TIMEOUT)
        return asyncio.get_event_loop().run_until_complete(asyncio.sleep(0, 7))

    app.on_start(note)
    app.on_stop(note)
    await app.aenqueue_many([app.task(name="note")(note).prepare(), plain.prepare()])

    assert await adrain() == [Done(b"null"), Done(b"7")]
    assert loops == [loop] * 4
    assert events == ["start", "stop"]
    assert not is_draining()


async def test_jobs_see_the_variables_of_hooks_but_not_of_the_test_or_other_jobs(adrain, app):
    def swap():
        before = TENANT.get()
        TENANT.set("job")
        return before

    async def aswap():
        return swap()

    tasks = [app.task(name="aswap")(aswap), app.task(name="swap")(swap)] * 2
    TENANT.set("test")
    await app.aenqueue_many(task.prepare() for task in tasks)
    assert await adrain() == [Done(b'"none"')] * 4

    app.on_start(aswap)
    await app.aenqueue_many(task.prepare() for task in tasks)
    assert await adrain() == [Done(b'"job"')] * 4
    assert TENANT.get() == "test"


async def test_flows_checkpoints_and_delays_work_as_in_advance(sandbox, app, double):
    @app.task(name="count")
    async def count(end: int, *, at: Checkpoint[int] = Checkpoint(0)) -> int:
        for number in range(at.value, end):
            at.save(number + 1)
        return at.value

    sandbox.interrupts = True
    await app.aenqueue_many([count.prepare(double.using(delay=60).prepare(1).output)])

    assert await sandbox.aadvance(59) == []
    assert await sandbox.aadvance(1, run=False) == []
    assert await sandbox.aadvance(0) == [Done(b"2"), Released(), Released(), Done(b"2")]


@pytest.mark.parametrize(("parent", "is_shared"), [("awaits", True), ("plain", True), ("blocks", False)])
async def test_an_awaited_child_runs_on_the_loop_unless_its_parent_blocks_it(sandbox, app, parent, is_shared):
    loop = asyncio.get_running_loop()

    @app.task(name="child")
    async def child(depth: int) -> bool:
        return await child.enqueue(depth - 1).aresult() if depth else asyncio.get_running_loop() is loop

    async def awaits():
        return await child.enqueue(1).aresult()

    def plain():
        return child.enqueue(1).result()

    async def blocks():
        return plain()

    job = app.task(name="parent")({"awaits": awaits, "plain": plain, "blocks": blocks}[parent]).enqueue()
    await sandbox.adrain()

    assert job.result(0) is is_shared


async def test_a_cancelled_call_requeues_its_async_job_and_runs_the_stop_hooks(adrain, app, double, events):
    @app.task(name="hang", retries=0)
    async def hang():
        try:
            scope.cancel()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)  # AnyIO's repeated cancellations must not reach this
            events.append("finally")

    jobs, tasks = [hang.enqueue(), double.enqueue(1)], asyncio.all_tasks()
    with anyio.CancelScope() as scope:
        await adrain()

    assert scope.cancelled_caught
    assert events == ["start", "finally", "stop"]
    assert [(job.status(), job.info().attempt) for job in jobs] == [("ready", 1)] * 2
    assert asyncio.all_tasks() == tasks
    assert not is_draining()


async def test_a_cancelled_call_waits_for_its_sync_job(adrain, app, double, events, monkeypatch):
    loop, noticed, cancel = asyncio.get_running_loop(), threading.Event(), CallerLoop.cancel
    monkeypatch.setattr(CallerLoop, "cancel", lambda *args: loop.call_soon(noticed.set) and cancel(*args))

    @app.task(name="work")
    def work():
        loop.call_soon_threadsafe(draining.cancel)
        assert noticed.wait(TIMEOUT)

    jobs = [work.enqueue(), double.enqueue(1)]
    draining = asyncio.create_task(adrain())
    with pytest.raises(asyncio.CancelledError):
        await draining

    assert [job.status() for job in jobs] == ["done", "ready"]
    assert events == ["start", "stop"]
    assert not is_draining()


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_cancelled_call_requeues_a_child_and_its_waiting_parent(sandbox, app, events, is_async):
    @app.task(name="child", retries=0)
    async def child():
        draining.cancel()
        await asyncio.Event().wait()

    async def awaits():
        await child.enqueue().aresult()

    app.task(name="parent", retries=0)(awaits if is_async else lambda: child.enqueue().result()).enqueue()
    draining = asyncio.create_task(sandbox.aadvance(60))
    with pytest.raises(asyncio.CancelledError):
        await draining

    assert [job.status for job in sandbox.enqueued()] == ["ready", "ready"]
    assert events == ["start", "stop"]


async def test_a_start_hook_that_hangs_is_cancelled(adrain, app, double, events):
    @app.on_start
    async def hang():
        scope.cancel()
        await asyncio.Event().wait()

    job = double.enqueue(1)
    with anyio.CancelScope() as scope:
        await adrain()

    assert (job.status(), events) == ("ready", ["start", "stop"])


def test_the_end_of_the_loop_ends_a_forgotten_call(adrain, app, events):
    started = asyncio.Event()

    @app.task(name="hang")
    async def hang():
        started.set()
        await asyncio.Event().wait()

    async def forget():
        draining = asyncio.create_task(adrain())
        await started.wait()
        return draining

    job = hang.enqueue()

    assert asyncio.run(forget()).cancelled()
    assert (job.status(), events) == ("ready", ["start", "stop"])
    assert not is_draining()


async def test_the_stop_hooks_wait_for_a_second_call_without_blocking_its_job(sandbox, app, events, monkeypatch):
    monkeypatch.setattr("dibs.testing.worker._TURN", 0.01)
    has_first, has_second = asyncio.Event(), asyncio.Event()

    @app.task(name="first")
    async def first():
        has_first.set()
        await has_second.wait()

    @app.task(name="second")
    async def second():
        has_second.set()
        await asyncio.to_thread(until, lambda: job.status() == "done")
        await asyncio.sleep(0.05)
        events.append("second")

    job, _ = first.enqueue(), second.enqueue()
    draining = asyncio.create_task(sandbox.adrain())
    await has_first.wait()
    await asyncio.gather(draining, sandbox.adrain())

    assert events == ["start", "second", "stop"]


@pytest.mark.parametrize("kind", ["on_start", "on_stop"])
async def test_the_error_of_a_hook_is_raised(adrain, app, double, kind):
    getattr(app, kind)(lambda: 1 / 0)
    double.enqueue(1)

    with pytest.raises(ZeroDivisionError):
        await adrain()


async def test_mistakes_are_raised_as_by_the_sync_forms(sandbox):
    with pytest.raises(BadOption):
        await sandbox.aadvance(-1)
    with pytest.raises(UsageError, match="not open"):
        await Sandbox().adrain()


@pytest.mark.parametrize("is_closed", [False, True])
async def test_a_failure_about_a_loop_names_its_fix(sandbox, app, is_closed):
    other = asyncio.new_event_loop()

    @app.task(name="query", retries=0)
    async def query():
        try:
            other.call_soon(id, 0)
            await other.create_future()
        except RuntimeError as error:
            raise ConnectionError("the driver's own words") from error

    if is_closed:
        other.close()
    query.enqueue()
    app.task(name="other", retries=0)(lambda: int("a track with a different loop")).enqueue()
    outcomes = sandbox.drain()
    query.enqueue()
    outcomes += await sandbox.adrain()
    other.close()

    assert {type(each) for each in outcomes} == {Dead}
    assert ["await adrain()" in each.error for each in outcomes] == [True, False, False]
    assert "an async fixture of this test" in outcomes[2].error


async def test_a_job_that_ignores_the_cancellation_is_the_last(adrain, app, double):
    @app.task(name="stubborn")
    async def stubborn():
        scope.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    jobs = [stubborn.enqueue(), double.enqueue(1)]
    with anyio.CancelScope() as scope:
        await adrain()

    assert [job.status() for job in jobs] == ["done", "ready"]


async def test_a_job_that_cancels_its_own_task_fails_as_in_a_worker(adrain, app, double):
    @app.task(name="cancel", retries=0)
    async def cancel():
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    jobs = [cancel.enqueue(), double.enqueue(1)]
    await adrain()

    assert [job.status() for job in jobs] == ["dead", "done"]


@pytest.mark.parametrize("stuck", ["job", "hook"])
async def test_a_cancelled_call_gives_up_on_what_is_stuck(adrain, app, monkeypatch, stuck):
    monkeypatch.setattr("dibs.execution.caller_loop._GRACE", 0.01)
    loop, tasks, may_end = asyncio.get_running_loop(), asyncio.all_tasks(), threading.Event()

    @app.task(name="work")
    def work():
        if stuck == "job":
            loop.call_soon_threadsafe(draining.cancel)
            may_end.wait(TIMEOUT)

    @app.on_stop
    async def hang():
        draining.cancel()
        await asyncio.Event().wait()

    job = work.enqueue()
    draining = asyncio.create_task(adrain())
    with pytest.raises(UsageError, match="still runs"):
        await draining
    may_end.set()
    await asyncio.to_thread(until, lambda: not is_draining())

    assert (job.status(), asyncio.all_tasks()) == ("done", tasks)


async def test_async_with_opens_a_sandbox_and_checks_its_failures(app):
    @app.task(name="divide", retries=0)
    async def divide(number: int) -> float:
        return 1 / number

    with pytest.raises(AssertionError, match="ZeroDivisionError"):
        async with Sandbox(failures="raise") as sandbox:
            await divide.aenqueue(0)
            await sandbox.adrain()

    with pytest.raises(UsageError, match="not open"):
        sandbox.enqueued()
