"""Raises an exception in a running function: with a signal on the main thread, or asynchronously on any thread."""

import ctypes
import signal
import time
from _thread import get_ident  # bound before gevent can patch it
from types import FrameType
from typing import Any

from dibs.outcome import JobCancelled
from dibs.system.signals import WAKING, wake_thread
from dibs.worker.executor.greenlets import find_gevent
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.run_wrapper import FunctionWatch


class MainThreadInterrupter:
    """Interrupts the main thread with a signal, which also interrupts blocking system calls."""

    wears_out = False
    why_threads = ""
    why_loop = ""

    def __init__(self, link: SupervisorLink, alarms: Alarms) -> None:
        self.alarms = alarms
        self.watches: dict[int, FunctionWatch] = {}
        self._link = link
        link.on_cancel = lambda: cancel(self.watches, link.cancelled)
        self._main = get_ident()
        signal.signal(WAKING, self._on_signal)

    def interrupt(self, watch: FunctionWatch) -> None:
        """Raise the run's pending exception in it, if the run is open."""
        del watch  # the handler checks all runs
        wake_thread(self._main)

    def settle(self, watch: FunctionWatch) -> None:
        """Do nothing: the exception is raised on the calling thread, so none can be in flight."""

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        """Read the supervisor's frames, which nothing else does while a function runs. Then raise pending exceptions.

        An exception during the read would lose part of a frame. The runs are therefore closed to nested signals until
        the read ends.
        """
        del number, frame
        opened = [watch for watch in list(self.watches.values()) if watch.take()]
        self._link.poll()
        if (gevent := find_gevent()) is not None:
            opened = _interrupt_waiting_greenlets(gevent, opened)
        for watch in opened:
            watch.admit()


def _interrupt_waiting_greenlets(gevent: Any, watches: list[FunctionWatch]) -> list[FunctionWatch]:
    """Let gevent's hub interrupt the runs that are switched out. Return the one that the signal has interrupted."""

    def throw(watch: FunctionWatch, greenlet: Any) -> None:
        if (kind := watch.take_wanted()) is not None:
            greenlet.throw(kind)

    hub, current = gevent.get_hub(), []
    for watch in watches:
        greenlet = hub.parent if watch.greenlet is None else watch.greenlet
        if greenlet is gevent.getcurrent():
            current.append(watch)
        else:
            watch.reopen()
            hub.loop.run_callback_threadsafe(throw, watch, greenlet)
    return current


class ThreadInterrupter:
    """Interrupts any thread between two bytecode instructions. A blocking system call is not interrupted."""

    #: An interrupted thread may leave shared state of the process inconsistent.
    wears_out = True
    why_threads = "the worker's -c is above 1"
    why_loop = ""

    def __init__(self, alarms: Alarms) -> None:
        self.alarms = alarms
        self.watches: dict[int, FunctionWatch] = {}

    def listen(self, link: SupervisorLink) -> None:
        """Read frames on the supervisor's signal, because no thread reads them while all threads run functions."""
        link.on_cancel = lambda: cancel(self.watches, link.cancelled)
        signal.signal(WAKING, lambda number, frame: link.poll())  # noqa: ARG005

    def interrupt(self, watch: FunctionWatch) -> None:
        """Raise the run's pending exception in it, if the run is open."""
        if (kind := watch.take_wanted()) is not None:
            _raise_in(watch.thread, _abandoning(watch, kind))
            watch.is_raised = True

    def settle(self, watch: FunctionWatch) -> None:
        """Wait until the imminent interrupt is sent, and withdraw it if it has not been raised yet."""
        while not watch.is_raised:
            time.sleep(0.0001)
        # Replace it: after one is cleared, Python 3.11 hangs in every call that a debugger or profiler traces.
        try:
            _raise_in(watch.thread, _TakenBack)
            while True:
                time.sleep(0)
        except _TakenBack:
            pass


def _abandoning(watch: FunctionWatch, kind: type[BaseException]) -> type[BaseException]:
    """Return a class that raises `kind`. Python calls it on the interrupted thread, which may be inside a query."""

    class Interrupt(BaseException):
        def __new__(cls) -> Any:
            watch.abandon_calls()
            return kind()

    return Interrupt


class _TakenBack(BaseException):
    """Replaces an interrupt that came too late."""


def cancel(watches: dict[int, FunctionWatch], numbers: frozenset[int]) -> None:
    """Raise `JobCancelled` in the runs with these numbers."""
    for number in numbers:
        if (watch := watches.get(number)) is not None:
            watch.interrupt(JobCancelled)


def _raise_in(thread: int, kind: type[BaseException]) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(kind))
