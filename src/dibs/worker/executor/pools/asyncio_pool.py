"""An executor's slots on an event loop. Coroutine functions run as asyncio tasks.

Sync functions run on threads, or with one slot on the main thread (`main_thread.py`).
"""

import asyncio
import functools
from _thread import allocate_lock  # bound before gevent can patch it
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor, thread
from contextlib import suppress
from contextvars import Context, copy_context
from types import FrameType
from typing import Any

from dibs.execution.exits import exit_child, is_from_signal
from dibs.execution.hooks import name_of
from dibs.execution.run import Call, overtime_text
from dibs.outcome import Cancelled, Dead, Done, FannedOut, JobTimeout, Outcome
from dibs.system.blocking import has_green_threads
from dibs.system.forks import PID, at_fork
from dibs.system.loops import watching
from dibs.system.thread_stacks import calls
from dibs.worker.executor.executor import Executor, end_with
from dibs.worker.executor.greenlets import SimpleQueue, find_gevent, start_new_thread
from dibs.worker.executor.pools.main_thread import LoopWork, MainThread
from dibs.worker.executor.runs.interrupters import MainThreadInterrupter, ThreadInterrupter, cancel
from dibs.worker.executor.runs.leftovers import must_wait
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch, Interrupter
from dibs.worker.executor.runs.start_marks import StartWait
from dibs.worker.executor.stacks import awaits
from dibs.worker.frames import Overdue, Start
from dibs.worker.options import INTERRUPT_TIMEOUT

#: The last job that a thread has taken, and its outcome. None if that job must begin on the loop.
_Last = tuple[Start, Outcome | None]

_ALL_CANCELLED = "A job cancelled asyncio tasks that it did not start, so the executor cannot continue."
_LOOP_STAYS = (
    "a plain job left an asyncio task running, so async tasks no longer run on the main thread; "
    "if they need that thread, wait for the task in its job, or add an async on_start hook work=%s"
)


def serve_on_loop(executor: Executor) -> None:
    """Run jobs until the supervisor sends `Stop`."""
    main_thread = MainThread()
    # Only the loop reads the socket. A sync function must not consume the loop's frames.
    with executor.link.reading, asyncio.Runner() as runner:
        loop = runner.get_loop()
        run_loop = functools.partial(_run_until_stopped, loop, _ForkGuard(loop))
        # In older Pythons, a child of `multiprocessing` would join the slot's thread, which is itself, and fail.
        at_fork(after_in_child=vars(thread).get("_threads_queues", {}).clear)
        serving = loop.create_task(_Loop(executor, main_thread).serve())
        serving.add_done_callback(lambda _: main_thread.close(loop))
        main_thread.run(loop, run_loop)
        if serving.cancelled():
            end_with(RuntimeError(_ALL_CANCELLED))
        serving.result()


def _run_until_stopped(loop: asyncio.AbstractEventLoop, forks: _ForkGuard) -> None:
    try:
        loop.run_forever()
    except (SystemExit, KeyboardInterrupt) as error:
        # asyncio lets these escape from any task. The job that awaits the task gets the error when the loop
        # continues. But a signal may have interrupted the loop itself, which then cannot be trusted.
        forks.exit_if_child(error)
        if isinstance(error, KeyboardInterrupt) or is_from_signal(error):
            end_with(error)
    forks.exit_if_child(None)


class _ForkGuard:
    """Keeps a child that a coroutine has forked from running its copies of the other jobs."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._pid = PID.get()
        self._task: asyncio.Task[object] | None = None
        at_fork(before=self._note_task, after_in_child=self._stop_loop)

    def exit_if_child(self, error: BaseException | None) -> None:
        """In a forked child, exit with the result of the task that forked it."""
        if PID.get() == self._pid:
            return
        if self._task is not None and self._task.done() and not self._task.cancelled():
            exit_child(self._task.exception())
        exit_child(error or RuntimeError("A forked child cannot use its parent's event loop."))

    def _note_task(self) -> None:
        self._task = asyncio.current_task(self._loop)

    def _stop_loop(self) -> None:
        for handle in getattr(self._loop, "_ready", ()):  # `stop` alone would still run these
            handle.cancel()
        if self._loop.is_running():
            self._loop.stop()


class _Loop:
    def __init__(self, executor: Executor, main_thread: MainThread) -> None:
        self._executor = executor
        self._main_thread = main_thread
        self._run_sync: Callable[[Callable[[], _Last]], Awaitable[_Last]] = self._on_thread
        self._link = executor.link
        self._threads = ThreadPoolExecutor(executor.slots, thread_name_prefix="dibs-slot")
        #: Whether a sync job's work has kept the loop on the spare thread, and no async job has come since.
        self._may_return = False
        self._native_threads = 0
        self._native_calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]]] = SimpleQueue()
        self._interrupter: Interrupter = ThreadInterrupter(executor.alarms)
        self._running: set[asyncio.Task[None]] = set()
        self._coroutines: dict[int, _CoroutineWatch] = {}
        self._stop = asyncio.Event()
        #: The tasks whose sync functions have run here.
        self._sync_tasks: set[str | None] = set()
        #: The jobs that a thread has taken and left to the loop. Each begins when the task that had its slot ends.
        self._handed_back: list[Start] = []
        #: Held while the loop or a thread takes a job.
        self._taking = allocate_lock()
        #: Whether a coroutine has read frames. The socket may then be empty although the loop has seen it readable.
        self._has_read_early = False

    async def serve(self) -> None:
        self._work = LoopWork()
        await self._executor.start(after_hooks=self._work.note_signals)
        self._loop = self._executor.leftovers.loop = asyncio.get_running_loop()
        self._serving = asyncio.current_task()
        self._context = copy_context()
        save: Callable[[], None] = self._executor.isolation.save
        if self._executor.gevent is not None:  # the pool's threads are greenlets of this thread
            self._interrupter = MainThreadInterrupter(self._link, self._executor.alarms)
            # Python does not wake the loop for a future that another greenlet of its own thread completes.
            vars(self._loop)["call_soon"] = self._loop.call_soon_threadsafe
        elif cause := self._why_threads():
            self._interrupter.why_threads = cause
        else:
            self._interrupter = MainThreadInterrupter(self._link, self._executor.alarms)
            self._run_sync = self._on_main_thread
            save = functools.partial(self._main_thread.call_as_sync, save)
        save()
        self._interrupter.why_loop = self._executor.find_async() or ""
        self._link.on_cancel = self._cancel
        self._link.poll_while_waiting = functools.partial(self._read_early, copy_context())
        with watching(self._link.fileno(), self._read):
            await self._stop.wait()
        if self._main_thread.is_free:  # the stop hooks close what the start hooks have made on the main thread
            may_await_tasks = self._executor.lifespan.find_async() is not None
            await self._main_thread.move_loop(self._find_task if may_await_tasks else lambda: "")
        await self._executor.stop()
        self._threads.shutdown(wait=False)

    def _why_threads(self) -> str:
        """Say why sync functions cannot share the main thread with the loop, or return "" if they can.

        What a start hook has attached to the loop may rely on the loop's thread, so the loop must then stay on it.
        """
        executor = self._executor
        if executor.slots > 1:
            return ThreadInterrupter.why_threads
        if executor.lifespan.awaited is not None:
            return f"the on_start hook {name_of(executor.lifespan.awaited)} is async"
        if asyncio.all_tasks() != {self._serving}:
            return f"{executor.find_async()} is async, and an on_start hook has started an asyncio task"
        if has_green_threads() or find_gevent() is not None:
            return f"{executor.find_async()} is async, and the app patches the standard library"
        return ""

    def _read(self) -> None:
        if not self._has_read_early or self._link.has_frames():
            self._link.read()
        if self._link.is_stopped:
            self._stop.set()
        self._take()

    def _read_early(self, context: Context) -> None:
        """Read the frames if the caller blocks the loop. Their jobs start later, and not in the caller's context."""
        try:
            is_blocked = asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return
        if is_blocked and self._link.has_frames():
            self._has_read_early = True
            self._link.read()
            self._loop.call_soon(self._read, context=context)

    def _take(self) -> None:
        """Start jobs while permits and slots are free.

        If all slots are busy, the supervisor can recall the permits.
        """
        while len(self._running) < self._executor.slots:
            with self._taking:
                start = self._link.take()
            if start is None:
                return
            self._begin(start)

    def _begin(self, start: Start) -> None:
        """Never call this from a job's task. A task factory may copy its state, and its callbacks must run first."""
        running = self._loop.create_task(self._run(start))
        self._running.add(running)  # the loop itself holds tasks weakly
        running.add_done_callback(self._finish)

    def _finish(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if task.cancelled() or task.exception() is not None:
            end_with(task.exception() if not task.cancelled() else None)
        if self._handed_back:
            self._begin(self._handed_back.pop(0))
        elif len(self._running) == self._executor.slots - 1 and not self._stop.is_set():
            self._take()

    async def _run(self, start: Start) -> None:
        start, outcome = await self._run_from(start)
        if outcome is None:
            self._handed_back.append(start)
            return
        if type(outcome) not in (Done, FannedOut) and self._serving is not None and self._serving.cancelling():
            end_with(RuntimeError(_ALL_CANCELLED))  # unlike a failure, a crash costs the other jobs no attempt
        self._link.finish(start.number, outcome)

    async def _run_from(self, start: Start) -> _Last:
        if self._link.outcome_log.pending:
            for delay in self._link.outcome_log.delays():
                await asyncio.sleep(delay)
        begun = self._executor.runner.begin(start.message)
        if self._executor.runner.needs_start_mark(start.message, begun):
            wait = StartWait(self._link, start.number)
            for delay in wait.delays():
                await asyncio.sleep(delay)
            begun = wait.instead or begun
        if not isinstance(begun, Call):
            return start, begun
        if not begun.is_async:
            context = copy_context()  # a thread does not inherit the variables that the start hooks set
            return await self._run_sync(lambda: context.run(self._call_sync, start, begun))
        if self._may_return:
            await self._return_to_main_thread()
        self._work.has_run_job = True
        outcome = await self._await(start.number, begun)
        if begun.hooks is not None and isinstance(outcome, Dead):
            for flush in begun.hooks.flushes():  # before the outcome: the next job may kill this executor
                await self._on_thread(flush)
        return start, outcome

    def _call_sync(self, start: Start, call: Call) -> _Last:
        """Run a sync job, and in a backlog the sync jobs after it. A return to the loop costs ten short jobs."""
        executor, link = self._executor, self._link
        outcome = executor.call(start.number, call, self._interrupter)
        may_chain = call.signature is not None and call.policy.on_crash != "bury"  # only the loop reads a start mark
        if type(outcome) is Done and may_chain and executor.gevent is None:
            self._sync_tasks.add(start.message.task)
        if self._loop.get_task_factory() is not None:  # it may give each job something of its own
            return start, outcome
        while type(outcome) is Done and link.has_backlog and self._sync_tasks:
            with self._taking:
                following = link.take()
            if following is None:
                break
            link.finish(start.number, outcome)
            start = following
            if start.message.task not in self._sync_tasks:
                return start, None
            outcome = self._context.copy().run(executor.run, start, self._interrupter)
        return start, outcome

    async def _on_main_thread[T](self, call: Callable[[], T]) -> T:
        """Take turns with the loop until it has work. The turns then end for good, also if the loop is idle later."""
        if work := await self._main_thread.move_loop(self._find_work):
            await self._use_threads(work)
            return await self._on_thread(call)
        outcome = await self._main_thread.submit(call)
        if await self._main_thread.move_loop(self._find_work):
            self._run_sync, self._may_return = self._main_thread.submit, True
        return outcome

    async def _return_to_main_thread(self) -> None:
        """Give async jobs the main thread back, unless a task that a sync job has submitted is under way."""
        self._may_return = False
        if work := await self._main_thread.move_loop(self._find_task):
            self._link.warn(_LOOP_STAYS, work)
        else:
            await self._use_threads("work that a plain job has submitted")

    async def _use_threads(self, work: str) -> None:
        self._interrupter = ThreadInterrupter(self._executor.alarms)
        self._interrupter.why_threads = f"the event loop keeps the main thread for {work}"
        self._interrupter.why_loop = self._executor.find_async() or ""
        self._run_sync = self._on_thread
        await self._on_thread(lambda: self._executor.isolation.inherit_loop(self._main_thread.sync_loop))

    def _find_task(self) -> str:
        return self._work.find_task({self._serving, *self._running})

    def _find_work(self) -> str:
        return self._find_task() or self._work.find_other()

    def _on_thread[T](self, call: Callable[[], T]) -> asyncio.Future[T]:
        if self._executor.gevent is not None or find_gevent() is None:
            return self._loop.run_in_executor(self._threads, call)
        # gevent has patched late or in part. The pool would mix native and cooperative waits, and hang.
        outcome: asyncio.Future[T] = self._loop.create_future()
        if self._native_threads < len(self._running):
            start_new_thread(self._serve_native_calls, ())
            self._native_threads += 1
        self._native_calls.put((call, outcome))
        return outcome

    def _serve_native_calls(self) -> None:
        try:
            while True:
                call, outcome = self._native_calls.get()
                self._loop.call_soon_threadsafe(outcome.set_result, call())
        except BaseException as error:  # noqa: BLE001 -- a slot without its thread would hold its job forever
            end_with(error)

    async def _await(self, number: int, call: Call) -> Outcome:
        """Run a coroutine function, and cancel it at its time limit."""
        timeout = call.policy.timeout
        if timeout is not None:
            self._executor.announce(number, call, timeout)
        task = asyncio.current_task(self._loop)
        watch = _CoroutineWatch(self._link, self._executor.sender, number, call.message, timeout, task=task)
        if timeout is not None:
            watch.start_timer(timeout)
        self._coroutines[number] = watch
        self._executor.isolation.running[watch] = call.message.task or "none"
        try:
            if number in self._link.cancelled:
                return Cancelled()  # cancelled before it started
            outcome = await call.arun(watch)
            if task is not None and task.cancelling():
                await _absorb_cancellation()
            has_failed = type(outcome) is not Done and must_wait(call.message, outcome)
            if has_failed or watch.is_overdue or watch.is_cancelled:
                for delay in self._executor.leftovers.delays(watch, call.message.task or "none", number, outcome):
                    with suppress(asyncio.CancelledError):  # by a time limit or a cancellation
                        await asyncio.sleep(delay)
            return outcome
        finally:
            del self._coroutines[number]
            watch.end()
            self._executor.isolation.end(watch)

    def _cancel(self) -> None:
        cancel(self._interrupter.watches, self._link.cancelled)
        for number in self._link.cancelled:
            if (watch := self._coroutines.get(number)) is not None:
                watch.cancel()


async def _absorb_cancellation() -> None:
    """Consume a pending cancellation.

    A coroutine that cancels itself just before it returns leaves one, which would cancel the code that reports the
    outcome.
    """
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)


class _CoroutineWatch(ExecutorWatch):
    """Wraps the run of a coroutine function, and cancels it at its time limit or when its job is cancelled."""

    task: asyncio.Task[Any] | None = None
    _timer: asyncio.TimerHandle | None = None
    is_overdue: bool = False

    def start_timer(self, timeout: float) -> None:
        """Cancel the run after these seconds."""
        self._timer = asyncio.get_running_loop().call_later(timeout, self._expire)

    def why_cancelled(self, error: BaseException) -> BaseException | None:
        """Return `JobTimeout` if the time limit has passed. Otherwise the run cancelled itself, so return `error`."""
        if not self.is_overdue:
            return error
        overtime = JobTimeout(overtime_text(self._timeout or 0.0))
        overtime.__cause__ = error  # shows where the run was interrupted
        return overtime

    def frames(self, tops: Mapping[int, FrameType]) -> list[FrameType]:
        """Return the run's stack: that of the loop's thread while it blocks the loop, else what it awaits."""
        suspended = list(awaits(self.task and self.task.get_coro()))
        running = (frames for frames in map(calls, tops.values()) if suspended and suspended[0] in frames)
        return next(running, suspended)

    def cancel(self) -> None:
        """Cancel the run because its job is cancelled. Later calls do nothing."""
        if not self.is_cancelled and self.task is not None:
            self.is_cancelled = True
            self._unblock()
            self.task.cancel()

    def end(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _expire(self) -> None:
        self.is_overdue = True
        self._unblock()
        if self.task is not None:
            self.task.cancel()
        overdue = Overdue(self._number)
        self._timer = asyncio.get_running_loop().call_later(INTERRUPT_TIMEOUT, self._link.send, overdue)
