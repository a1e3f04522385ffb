"""The threads, pool calls, processes and asyncio tasks that outlast a run which has failed or was interrupted.

Such a run is not reported as finished before they have ended, so its job keeps its slot and its keys. Nothing is
killed or cancelled here, because other jobs may share a pool or a helper. The watchdog kills the whole executor.

Wrappers of the standard library record each start, so a job that starts nothing costs nothing. A task's context tells
its run. Daemon threads are not tracked: libraries start them on first use, for all later jobs.
"""

import functools
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from types import ModuleType
from typing import Any
from weakref import WeakKeyDictionary, ref
lazy from asyncio import AbstractEventLoop
lazy from concurrent.futures import Future

from dibs.current import RUNNING, watch_here, watch_of
from dibs.model.headers import FLOW
from dibs.model.keys import KEYS
from dibs.model.message import Message
from dibs.outcome import Dead, Outcome, Released, RetryIn
from dibs.system.processes import GroupProcess, find_group, is_listed, ticks_since_boot
from dibs.system.state import SPAWNERS, rebind_spawners, spawned_pid
from dibs.system.thread_stacks import calls, innermost_frames
from dibs.text.logformat import one_line
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.isolation import Traced, loop_slot
from dibs.worker.executor.runs.run_wrapper import ExecutorWatch
from dibs.worker.frames import Lingering, Overdue
from dibs.worker.options import INTERRUPT_TIMEOUT

_LEFT = (
    "a job left work running, and keeps its slot and keys until that ends; stop the work in a finally block, "
    "and start shared helpers in on_start task=%s work=%s"
)
#: The first and the longest pause between two checks whether a run's leftovers have ended, in seconds.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.002, 0.1
#: The functions that libraries run for as long as a client is open, as a task or on a thread that is not a daemon.
#: Only their names tell them from a request that a job has left behind.
_PERMANENT = {
    "AsyncConnectionPool.worker",  # psycopg_pool
    "AsyncScheduler.run",
    "Pool._maintain_min_size",  # asyncpg
    "_connection_worker_thread",  # aiosqlite
    "AsyncPeriodicExecutor._run",  # pymongo
    "Connection.keepalive",  # websockets
    "Connection.__reader",  # aio-pika
    "Connection.__writer",
    "Connection.__heartbeat",
    "Channel._reader",
    "RobustConnection.__connection_factory",
}
#: Ended processes are not removed until more than this many are recorded.
_FEW = 256
#: Set while a pool accepts a call. A thread or process that starts then belongs to the pool, not to the run.
_IS_SUBMITTING = ContextVar("dibs-submitting", default=False)


def must_wait(message: Message, outcome: Outcome) -> bool:
    """Tell whether a run has failed, and its work could meet the job's next run or the next holder of a key.

    A job of a flow may work under its parent's keys.
    """
    if isinstance(outcome, Dead):
        return KEYS in message.headers or FLOW in message.headers
    return isinstance(outcome, RetryIn | Released)


class _Started:
    """The work that one run has started."""

    def __init__(self) -> None:
        self.calls: set[Future[Any]] = set()
        self.threads: set[ref[threading.Thread]] = set()
        #: When it first started a process, in the unit of `GroupProcess.started`.
        self.first_process: int | None = None


class Leftovers:
    """Shared by an executor's threads. Create it before the app is imported, which may bind `os.system` to a name."""

    def __init__(self, link: SupervisorLink) -> None:
        self._link = link
        self._runs: WeakKeyDictionary[object, _Started] = WeakKeyDictionary()
        #: The executor's event loop, if it has one.
        self.loop: AbstractEventLoop | None = None
        #: When its tasks were last listed, and the runs that had any. Thousands of runs may fail at once.
        self._listed: tuple[float, set[int]] = -math.inf, set()
        #: The run for which a thread works without having its context.
        self._owners: WeakKeyDictionary[threading.Thread, object] = WeakKeyDictionary()
        #: The executor's child processes by pid, each with the run that started it, if one did.
        self._starters: dict[int, _Started | None] = {}
        self._most_starters = _FEW
        #: The classes to track once the app has imported them, by module and name.
        self._untraced: dict[tuple[str, str], Callable[[Any], None]] = {
            ("concurrent.futures.thread", "ThreadPoolExecutor"): functools.partial(
                self._trace_pool, has_threads=True
            ),
            ("concurrent.futures.process", "ProcessPoolExecutor"): self._trace_pool,
            ("multiprocessing.process", "BaseProcess"): self._trace_process,
        }
        self._trace_threads()
        for module, name in SPAWNERS:
            setattr(module, name, _Spawning(module, name, self._spawn))
        rebind_spawners()

    def trace_imported(self) -> None:
        """Track the pools and `multiprocessing` if they are imported.

        After an import inside a task, the first call counts through the thread or process that it starts.
        """
        for module, name in self._untraced.copy():
            found = getattr(sys.modules.get(module), name, None)
            if found is not None and (trace := self._untraced.pop((module, name), None)) is not None:
                trace(found)

    def delays(self, watch: object, task: str, number: int, outcome: Outcome) -> Iterator[float]:
        """Yield the seconds to sleep until a run has no leftovers. Report it as overdue if that takes too long."""
        began = checked = time.monotonic()
        if self.loop is not None:
            yield 0.0  # runs that fail together share one list of the tasks
        pause, is_warned, is_overdue = _FIRST_PAUSE, False, False
        while (work := self._find(watch, since=checked)) is not None:
            checked = time.monotonic()
            if pause == _FIRST_PAUSE:
                self._link.send(Lingering(number, outcome))
            elif pause == _LONGEST_PAUSE and not is_warned:  # work that the task has just stopped needs a moment
                is_warned = True
                self._link.warn(_LEFT, task, work)
            if checked >= began + INTERRUPT_TIMEOUT and not is_overdue:
                is_overdue = True
                self._link.send(Overdue(number))
            yield pause
            pause = min(2 * pause, _LONGEST_PAUSE)

    def _find(self, watch: object, *, since: float) -> str | None:
        """Describe one leftover of a run, or return None. A list of tasks that is newer than `since` will do."""
        if self._listed[0] <= since:
            self._listed = time.monotonic(), _find_runs(self.loop)
        # The tasks of a sync function's own loop would continue during the next job.
        own_loop = getattr(loop_slot(), "_loop", None)
        if id(watch) in self._listed[1] or (own_loop is not self.loop and id(watch) in _find_runs(own_loop)):
            return "asyncio task"
        if _is_in_anyio_thread(watch):
            return "call in a thread of AnyIO"
        if (started := self._runs.get(watch)) is None:
            return None
        if started.calls:
            return "call in a pool"
        threads = (thread() for thread in started.threads.copy())
        if any(thread is not None and thread.is_alive() for thread in threads):
            return "thread"
        if started.first_process is not None:
            group = find_group(os.getpid())
            for pid, process in group.items():
                if process.started >= started.first_process and self._may_own(started, pid, group):
                    return f"process {one_line(process.program)}"
        return None

    def _may_own(self, started: _Started, pid: int, group: dict[int, GroupProcess]) -> bool:
        """Return whether a process may belong to this run. An orphan may belong to any run."""
        if pid in _find_helpers():
            return False
        while pid in group and pid not in self._starters:
            pid = group[pid].parent
        return self._starters.get(pid, started) is started

    def _owner(self) -> object | None:
        """Return the watch of the run that the caller works for."""
        if _IS_SUBMITTING.get():
            return None
        return watch_here() or (self._owners.get(threading.current_thread()) if self._owners else None)

    def _started_by(self, watch: object) -> _Started:
        return self._runs.setdefault(watch, _Started())

    def _call_for(self, watch: object, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Make a run's call on a thread of a pool. What the call starts belongs to that run."""
        __tracebackhide__ = True
        thread = threading.current_thread()
        self._owners[thread] = watch
        try:
            return function(*args, **kwargs)
        finally:
            self._owners.pop(thread, None)

    def _spawn(self, start: Callable[[], Any], returns_pid: bool) -> Any:
        self.trace_imported()
        watch = self._owner()
        started = None if watch is None else self._started_by(watch)
        if started is not None and started.first_process is None:
            started.first_process = ticks_since_boot()
        if isinstance(watch, ExecutorWatch):
            watch.has_started_process = True
        result = start()
        if returns_pid and result:
            self._starters[spawned_pid(result)] = started
            if len(self._starters) > self._most_starters:
                for pid in list(self._starters):
                    if not is_listed(pid):
                        self._starters.pop(pid, None)
                self._most_starters = 2 * len(self._starters) + _FEW
        return result

    def _trace_threads(self) -> None:
        original = threading.Thread.start

        @functools.wraps(original)
        def start(thread: threading.Thread) -> None:
            self.trace_imported()
            is_shared = thread.daemon or thread.name.startswith("dibs-") or _is_permanent(vars(thread).get("_target"))
            if not is_shared and (watch := self._owner()) is not None:
                self._owners[thread], started = watch, self._started_by(watch)
                started.threads.add(ref(thread, started.threads.discard))
            original(thread)

        setattr(threading.Thread, "start", start)  # noqa: B010 -- type checkers refuse the assignment

    def _trace_pool(self, pool: Any, *, has_threads: bool = False) -> None:
        original = pool.submit

        @functools.wraps(original)
        def submit(instance: object, /, *args: Any, **kwargs: Any) -> Any:
            if (watch := self._owner()) is None:
                return original(instance, *args, **kwargs)
            if has_threads and type(instance) is pool:  # a subclass may pickle the call, for another interpreter
                args = self._call_for, watch, *args
            started = self._started_by(watch)
            token = _IS_SUBMITTING.set(True)
            try:
                call = original(instance, *args, **kwargs)
            finally:
                _IS_SUBMITTING.reset(token)
            started.calls.add(call)
            call.add_done_callback(started.calls.discard)
            return call

        pool.submit = submit

    def _trace_process(self, kind: Any) -> None:
        """Track `multiprocessing`, whose fork server starts processes without a call in the executor."""
        original = kind.start

        def start_and_get_pid(process: Any) -> Any:
            original(process)
            return process.pid

        @functools.wraps(original)
        def start(process: Any) -> None:
            self._spawn(functools.partial(start_and_get_pid, process), returns_pid=True)

        kind.start = start


class _Spawning(Traced):
    """A function that starts a process, and is called through `spawn`."""

    def __init__(self, module: ModuleType, name: str, spawn: Callable[[Callable[[], Any], bool], Any]) -> None:
        super().__init__(module, name)
        self._spawn = spawn

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._spawn(functools.partial(super().__call__, *args, **kwargs), self._name != "system")


def _find_runs(loop: AbstractEventLoop | None) -> set[int]:
    """Return the `id` of each watch whose run has an unfinished task on this loop. A run's own task has no job."""
    if loop is None or loop.is_closed():
        return set()
    jobs = ((task, task.get_context().get(RUNNING)) for task in sys.modules["asyncio"].all_tasks(loop))
    return {id(watch_of(job)) for task, job in jobs if job is not None and not _is_permanent(task.get_coro())}


def _is_permanent(function: object) -> bool:
    return getattr(function, "__qualname__", None) in _PERMANENT


def _find_helpers() -> tuple[int | None, int | None]:
    """Return the pids of the two processes that `multiprocessing` starts on first use, for all later jobs."""
    tracker = getattr(sys.modules.get("multiprocessing.resource_tracker"), "_resource_tracker", None)
    server = getattr(sys.modules.get("multiprocessing.forkserver"), "_forkserver", None)
    return getattr(tracker, "_pid", None), getattr(server, "_forkserver_pid", None)


def _is_in_anyio_thread(watch: object) -> bool:
    """Return whether a thread of AnyIO works for this run. Only the thread's stack shows whose call it runs."""
    if "anyio" not in sys.modules:
        return False
    for top in innermost_frames().values():
        for frame in calls(top):
            if frame.f_code.co_qualname in {"WorkerThread.run", "WorkerThread._run_job"}:  # the second from 4.17 on
                context = frame.f_locals.get("context")
                if isinstance(context, Context) and context.copy().run(watch_here) is watch:
                    return True
    return False
