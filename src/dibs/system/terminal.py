"""Reading single keys from a terminal, and the signals that a terminal sends."""

import os
import select
import signal
import termios
import tty
from collections.abc import Callable

from dibs.system.polling import Waker

#: The window has a new size; the user has pressed Ctrl-Z.
RESIZE, SUSPEND = signal.SIGWINCH, signal.SIGTSTP


def read_single_keys(descriptor: int) -> Callable[[], None]:
    """Make keys readable as they are pressed, without an echo. Return the function that undoes this."""
    before = termios.tcgetattr(descriptor)
    tty.setcbreak(descriptor)
    return lambda: termios.tcsetattr(descriptor, termios.TCSAFLUSH, before)


def wait_for_key(descriptor: int, waker: Waker, timeout: float) -> bool:
    """Tell whether the terminal becomes readable within this time. A wake-up ends the wait, and is consumed."""
    readable, _, _ = select.select([descriptor, waker.fileno()], [], [], timeout)
    if waker.fileno() in readable:
        waker.clear()
    return descriptor in readable


def suspend() -> None:
    """Stop this process, as Ctrl-Z does by default. Return when it is continued."""
    os.kill(os.getpid(), signal.SIGSTOP)
