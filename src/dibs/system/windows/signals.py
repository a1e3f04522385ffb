"""Signals on Windows, where only the console sends any: SIGINT for Ctrl-C, and SIGBREAK for Ctrl-Break.

Between processes, a named event stands for a signal. A thread of the receiver waits for it, and has the handler run
on the main thread. That interrupts Python code and `time.sleep`, but no other blocking call.
"""

import _thread
import ctypes
import functools
import os
import signal
import sys
from _thread import start_new_thread  # bound before gevent can patch it
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

assert sys.platform == "win32"

import _winapi  # noqa: E402

from dibs.system.windows import declare, last_error  # noqa: E402

#: Ctrl-Break reaches every process of a console. It stops a supervisor, and only wakes an executor.
WAKING = HANG_UP = signal.SIGBREAK
#: Python accepts a handler for few signals, and nothing else sends this one to a process that continues.
CHILD_EXIT = signal.SIGABRT
GROW = SHRINK = None

_EVENT_MODIFY_STATE = 2
_create_event = declare("CreateEventW", HANDLE, LPVOID, BOOL, BOOL, LPCWSTR)
_open_event = declare("OpenEventW", HANDLE, DWORD, BOOL, LPCWSTR)
_set_event = declare("SetEvent", BOOL, HANDLE)
#: Returns the event on which `time.sleep` waits in the main thread. Python sets it only for SIGINT.
#: CPython 3.11 to 3.14 export this private function. Without it, a handler runs only after the sleep.
_sleep_event = None
with suppress(AttributeError):
    _sleep_event = ctypes.PYFUNCTYPE(HANDLE)(("_PyOS_SigintEvent", ctypes.pythonapi))


@functools.cache
def accept(number: int) -> None:
    """Let `send` reach this process with this signal."""
    if number == WAKING and signal.getsignal(number) is signal.SIG_DFL:
        signal.signal(number, signal.SIG_IGN)  # or Ctrl-Break would end the process

    def relay() -> None:
        if number != WAKING and signal.getsignal(number) is signal.SIG_DFL:
            signal_self(number)  # ends the process
        deliver(number)

    serve(number, relay)


def serve(number: int, callback: Callable[[], None]) -> None:
    """Call `callback` on a thread of its own after each `send` of this number to this process."""
    if not (event := _create_event(None, False, False, _event_name(os.getpid(), number))):
        raise last_error()

    def wait() -> None:
        while True:
            _winapi.WaitForSingleObject(event, _winapi.INFINITE)
            callback()

    start_new_thread(wait, ())


def send(pid: int, number: int) -> bool:
    """Send a signal to a process. Return False if it does not `accept` that signal."""
    if not (event := _open_event(_EVENT_MODIFY_STATE, False, _event_name(pid, number))):
        return False
    _set_event(event)
    _winapi.CloseHandle(event)
    return True


def _event_name(pid: int, number: int) -> str:
    return f"Local\\dibs-signal-{number:d}-{pid}"


def deliver(number: int) -> None:
    """Have this signal's handler run on the main thread, if there is a handler."""
    _thread.interrupt_main(signal.Signals(number))
    if _sleep_event is not None:
        _set_event(_sleep_event())


def wake_thread(thread: int) -> None:
    """Send `WAKING` to the main thread, which is the only one that can be woken."""
    del thread
    deliver(WAKING)


def signal_self(number: int) -> None:
    """Send a signal to this process, from any thread. Its handler runs on the main thread."""
    signal.raise_signal(number)


def blocked(number: int | None) -> AbstractContextManager[None]:
    """Do nothing: Windows has no signal masks."""
    del number
    return nullcontext()


def reset_after_forks(numbers: set[int], reset: Callable[[], None]) -> None:
    """Do nothing: Windows has no fork."""
    del numbers, reset


def is_stop_blocked() -> bool:
    """Return False: Windows has no signal masks."""
    return False


def reset_inherited() -> None:
    """Give the stop signals their defaults."""
    for number in (HANG_UP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
