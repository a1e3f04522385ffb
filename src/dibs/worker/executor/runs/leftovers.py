"""The threads, pool calls and processes that a run has started and that outlast its time limit or cancellation.

Such a run is not reported as finished before they have ended, so its job keeps its slot and its keys. Nothing is
killed here, because other jobs may share a pool or a helper process. The watchdog kills the whole executor.

Wrappers of the standard library record each start, so a job that starts nothing costs nothing. Daemon threads and
asyncio tasks are not tracked: libraries start them on first use, for all later jobs.
"""

from __future__ import annotations

import functools
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from types import ModuleType
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, ref

from dibs.current import watch_here
from dibs.outcome import Outcome
from dibs.system.processes import GroupProcess, find_group, is_listed, ticks_since_boot
from dibs.system.state import SPAWNERS, rebind_spawners, spawned_pid
from dibs.system.thread_stacks import calls, innermost_frames
from dibs.text.logformat import one_line
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.isolation import Traced
from dibs.worker.frames import Lingering

if TYPE_CHECKING:
    from concurrent.futures import Future

_LEFT = "a timed-out or cancelled job left work running, and keeps its slot and keys until that ends task=%s work=%s"
#: Seconds between two checks whether a run's leftovers have ended.
_INTERVAL = 0.1
#: Ended processes are not removed until more than this many are recorded.
_FEW = 256
#: Set while a pool accepts a call. A thread or process that starts then belongs to the pool, not to the run.
_IS_SUBMITTING = ContextVar("dibs-submitting", default=False)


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
        #: The executor's child processes by pid, each with the run that started it, if one did.
        self._starters: dict[int, _Started | None] = {}
        self._most_starters = _FEW
        #: The classes to track once the app has imported them, by module and name.
        self._untraced = {
            ("concurrent.futures.thread", "ThreadPoolExecutor"): self._trace_pool,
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
        """Yield the seconds to sleep until an interrupted run has no leftovers."""
        if self._find(watch) is None:
            return
        yield _INTERVAL  # a process that the task has just killed needs a moment
        if (work := self._find(watch)) is None:
            return
        self._link.send(Lingering(number, outcome))
        self._link.warn(_LEFT, task, work)
        while self._find(watch) is not None:
            yield _INTERVAL

    def _find(self, watch: object) -> str | None:
        """Describe one leftover of a run, or return None."""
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
        while pid in group and pid not in self._starters:
            pid = group[pid].parent
        return self._starters.get(pid, started) is started

    def _here(self) -> _Started | None:
        watch = watch_here()
        return None if watch is None or _IS_SUBMITTING.get() else self._runs.setdefault(watch, _Started())

    def _spawn(self, start: Callable[[], Any], returns_pid: bool) -> Any:
        self.trace_imported()
        started = self._here()
        if started is not None and started.first_process is None:
            started.first_process = ticks_since_boot()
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
            is_shared = thread.daemon or thread.name.startswith("dibs-")
            if not is_shared and (started := self._here()) is not None:
                started.threads.add(ref(thread, started.threads.discard))
            original(thread)

        setattr(threading.Thread, "start", start)  # noqa: B010 -- type checkers refuse the assignment

    def _trace_pool(self, pool: Any) -> None:
        original = pool.submit

        @functools.wraps(original)
        def submit(*args: Any, **kwargs: Any) -> Any:
            if (started := self._here()) is None:
                return original(*args, **kwargs)
            token = _IS_SUBMITTING.set(True)
            try:
                call = original(*args, **kwargs)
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
