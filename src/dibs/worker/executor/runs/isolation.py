"""Keeps what one job changes in its process from silently breaking later jobs.

A change is undone when no job that may have made it is still running. State that a library may set once for all later
jobs, such as an environment variable, is kept. Both are reported.

A job that changes nothing costs no system call: state in the kernel is read only after a call of a Python function
that changes it. Changes by C extensions are therefore not seen.
"""

import functools
import logging
import os
import signal
import socket
import sys
import threading
from _thread import get_ident
from collections.abc import Callable, Hashable
from types import ModuleType
from typing import Any

from dibs.current import watch_here
from dibs.system.forks import PID
from dibs.system.signals import WAKING
from dibs.system.state import DIRECTORY_SETTERS, MASK_SETTERS, TIMER_SETTERS, SavedDirectory, SavedMask, SavedTimers
from dibs.worker.executor.greenlets import find_gevent
from dibs.worker.executor.logs.job_log import SavedLogging
from dibs.worker.executor.runs.streams import SavedStreams, is_closed

_RESTORED = "process state that a job changed was restored state=%s task=%s"
_KEPT = "process state that a job changed stays changed for later jobs state=%s task=%s"
_SHARED = "a job changed process state that all slots share; run this task with -c 1 state=%s task=%s"
_PATCHED = "a job patched the standard library, which can hang other jobs; patch at import instead state=%s task=%s"
_DIRECTORY, _UMASK, _MASK = "working directory", "umask", "signal mask"

#: The task's name of each run, by the run's watch.
Runs = dict[object, str]
#: A sentence for the log and the name of the state, for each change that was found.
Findings = list[tuple[str, str]]


class Isolation:
    """Shared by an executor's threads. Create it before the app is imported, which may bind `os.chdir` to a name."""

    def __init__(self, slots: int, warn: Callable[[str, str, str], None]) -> None:
        self._slots = slots
        self._warn = functools.cache(warn)
        self._main_thread = get_ident()
        #: The thread to which the sync functions have moved from the main thread.
        self._successor: int | None = None
        self._lock = threading.RLock()
        self._is_restoring = False
        #: Add a run before it starts, and call `end` after it.
        self.running: Runs = {}
        #: The runs that may have changed something, by the function that restores it and that function's argument.
        self._changes: dict[tuple[Callable[[Any], Findings], Hashable], Runs] = {}
        self._trace(os, DIRECTORY_SETTERS, self._restore_directory, lambda _: _DIRECTORY)
        self._trace(os, ("umask",), self._restore_umask, lambda _: _UMASK)
        self._trace(os, ("putenv", "unsetenv"), self._check_variable, os.fsdecode)
        self._trace(os, ("dup2",), self._restore_descriptors, lambda _: "standard streams")
        self._trace(signal, ("signal",), self._restore_handler, int)
        self._trace(signal, TIMER_SETTERS, self._cancel_timers, lambda _: "timer")
        self._trace(signal, MASK_SETTERS, self._restore_mask, lambda _: get_ident())
        self._trace(sys, ("setrecursionlimit",), self._check_limits, lambda _: "limits")
        self._trace(socket, ("setdefaulttimeout",), self._check_limits, lambda _: "limits")

    def save(self) -> None:
        """Save the current state as the one in which every job starts."""
        self._pid = PID.get()
        self._directory = SavedDirectory()
        self._umask = os.umask(0o077)
        os.umask(self._umask)
        self._environment: dict[str, str | None] = dict(os.environ)
        self._handlers = {number: signal.getsignal(number) for number in signal.valid_signals()}
        self._timers = SavedTimers()
        self._mask = SavedMask()
        self._loop = getattr(loop_slot(), "_loop", None)
        self._limits = sys.getrecursionlimit(), socket.getdefaulttimeout()
        self._get_ident = threading.get_ident
        self._streams = SavedStreams()
        self._logging = SavedLogging()
        self._seen = self._snapshot()

    def inherit_loop(self, loop: Any) -> None:
        """Make `asyncio.get_event_loop()` work on this thread as on the main thread, which had this loop or None."""
        if (slot := loop_slot()) is None or (loop is not None and loop.is_running()):  # on a thread of the app
            return
        self._successor = get_ident()
        # Only the main thread can close a loop that handles signals.
        self._loop, loop = (None if getattr(one, "_signal_handlers", None) else one for one in (self._loop, loop))
        vars(slot).update(_loop=loop)
        self._restore_loop(slot)

    def end(self, watch: object) -> None:
        """Clean up after a run, on the thread that it ran on."""
        if "asyncio" in sys.modules and (slot := loop_slot()) is not None:
            self._restore_loop(slot)
        if not self._changes and self._snapshot() == self._seen:
            del self.running[watch]
            return
        with self._lock:
            self._is_restoring = True
            try:
                self._clean_up(watch)
            finally:
                self._is_restoring = False

    def _snapshot(self) -> tuple[object, ...]:
        """Return the state that a job can change by assignment. This runs after every job, so it calls nothing."""
        out, error, root = sys.stdout, sys.stderr, logging.root
        try:
            has_closed = out.closed or error.closed
        except AttributeError, ValueError:
            has_closed = is_closed(out) or is_closed(error)
        is_disabled = root.disabled or self._logging.probe.disabled
        return (
            out,
            error,
            has_closed,
            [*root.handlers],
            root.level,
            root.manager.disable,
            is_disabled,
            threading.get_ident,
        )

    def _clean_up(self, watch: object) -> None:
        if self._snapshot() != self._seen:
            self._changes[self._restore_interpreter, None] = self.running.copy()
            # These repairs cannot disturb a job that is still running.
            self._streams.reopen()
            self._logging.reattach()
            self._seen = self._snapshot()
        del self.running[watch]
        for (restore, argument), runs in list(self._changes.items()):
            if not any(run in self.running for run in runs):
                del self._changes[restore, argument]
                for text, state in restore(argument):
                    self._warn(text, state, ",".join(sorted(set(runs.values()))))

    def _trace(
        self,
        module: ModuleType,
        names: tuple[str, ...],
        restore: Callable[[Any], Findings],
        describe: Callable[[Any], Hashable],
    ) -> None:
        """Schedule `restore` when a job calls one of these functions. `describe` gets the call's first argument."""

        def note(argument: Any) -> None:
            if not self.running or PID.get() != self._pid:
                return
            with self._lock:
                if self._is_restoring:
                    return
                runs, watch = self.running.copy(), watch_here()
                key = restore, describe(argument)
                earlier = {run: task for run, task in self._changes.get(key, {}).items() if run in runs}
                # A thread that a task has started does not know its job.
                self._changes[key] = earlier | ({watch: runs[watch]} if watch in runs else runs)

        for name in names:
            setattr(module, name, _Announced(module, name, note))

    def _restore_directory(self, state: str) -> Findings:
        is_same = self._directory.is_current()
        if not self._directory.restore():
            return [(_KEPT, state)]
        if self._slots > 1:
            return [(_SHARED, state)]
        return [] if is_same else [(_RESTORED, state)]

    def _restore_umask(self, state: str) -> Findings:
        return [] if os.umask(self._umask) == self._umask else [(_RESTORED, state)]

    def _check_variable(self, name: str) -> Findings:
        before, self._environment[name] = self._environment.get(name), os.environ.get(name)
        return [] if before == self._environment[name] else [(_KEPT, f"environment variable {name}")]

    def _restore_descriptors(self, state: str) -> Findings:
        return [(_RESTORED, state)] if self._streams.restore_descriptors() else []

    def _restore_handler(self, number: signal.Signals) -> Findings:
        if number not in self._handlers or (handler := signal.getsignal(number)) == self._handlers[number]:
            return []
        state = f"handler of signal {number}"
        is_needed_later = callable(handler) and number not in (WAKING, signal.SIGTERM)
        if is_needed_later or self._handlers[number] is None or get_ident() != self._main_thread:
            self._handlers[number] = handler
            return [(_KEPT, state)]
        signal.signal(number, self._handlers[number])
        return [(_RESTORED, state)]

    def _cancel_timers(self, state: str) -> Findings:
        return [(_RESTORED, state)] * self._timers.restore()

    def _restore_mask(self, thread: int) -> Findings:
        if thread != get_ident() or not self._mask.restore():
            return []
        return [(_RESTORED, _MASK)]

    def _restore_interpreter(self, _: None) -> Findings:
        self._seen = ()  # it would keep a replaced stream alive, whose finalizer may close the original
        findings = [(_RESTORED, "standard streams")] if self._streams.restore() else []
        if self._logging.restore():
            findings.append((_RESTORED, "logging"))
        if self._logging.adopt():
            findings.append((_KEPT, "root logger"))
        if threading.get_ident is not self._get_ident:
            self._get_ident = threading.get_ident
            findings.append((_PATCHED, "threading"))
            if (gevent := find_gevent()) is not None:
                gevent.get_hub()  # threads that create the first hub at the same time deadlock in its imports
        self._seen = self._snapshot()
        return findings

    def _check_limits(self, _: str) -> Findings:
        before, self._limits = self._limits, (sys.getrecursionlimit(), socket.getdefaulttimeout())
        states = zip(("recursion limit", "default socket timeout"), before, self._limits, strict=True)
        return [(_KEPT, state) for state, old, new in states if old != new]

    def _restore_loop(self, slot: Any) -> None:
        """Let `asyncio.get_event_loop()` work again after a job's `asyncio.run()` or `loop.close()`."""
        loop = getattr(slot, "_loop", None)
        if "_loop" in vars(slot) if loop is None else loop.is_closed():
            if (saved := self._loop) is not None and saved.is_closed():
                self._loop = None
            if self._loop is None and get_ident() == self._successor:  # asyncio creates one only on the main thread
                self._loop = sys.modules["asyncio"].new_event_loop()
            is_owner = get_ident() == (self._successor or self._main_thread)
            vars(slot).update(_loop=self._loop if is_owner else None, _set_called=False)


class Traced:
    """Wraps a built-in function. Like the original, it can be pickled and does not bind as a method."""

    def __init__(self, module: ModuleType, name: str) -> None:
        self._function = getattr(module, name)
        self._name = name
        functools.update_wrapper(self, self._function, updated=())
        self.__module__ = module.__name__
        if self._function in os.supports_fd:
            os.supports_fd.add(self)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the original function."""
        return self._function(*args, **kwargs)

    def __reduce__(self) -> str:
        return self._name


class _Announced(Traced):
    """A wrapper that reports each call to `note`."""

    def __init__(self, module: ModuleType, name: str, note: Callable[[Any], None]) -> None:
        super().__init__(module, name)
        self._note = note

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        self._note(args[0] if args else kwargs.get("signalnum"))
        return super().__call__(*args, **kwargs)


def loop_slot() -> Any:
    """Return where asyncio keeps this thread's loop. Its public functions would create a loop, and reset nothing."""
    return getattr(getattr(sys.modules.get("asyncio.events"), "_event_loop_policy", None), "_local", None)
