"""Gives `sys.exit()` and `os.fork()` inside a task the meaning that they have in a program."""

import os
import signal
import sys
import traceback
from contextlib import suppress
from typing import NoReturn


def is_success(error: BaseException) -> bool:
    """Tell whether the task itself called `sys.exit()` with status 0."""
    return isinstance(error, SystemExit) and _status(error) == 0 and not is_from_signal(error)


def is_from_signal(error: BaseException) -> bool:
    """Tell whether a signal handler raised the error, and so cut off the code that was running."""
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    caller = None
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_code in handlers:
            return True
        # A handler may be wrapped or have removed itself. It still has the interrupted frame as an argument.
        for value in frame.f_locals.values():
            if caller is not None and (value[-1] if type(value) is tuple and value else value) is caller:
                return True
        caller = frame
    return False


def exit_child(error: BaseException | None) -> NoReturn:
    """End a forked child that has left its task. Only the parent may report the job and run others."""
    status = 0 if error is None else 1
    try:
        if isinstance(error, SystemExit):
            status = _status(error)
            if not isinstance(error.code, int | None):
                sys.stderr.write(f"{error.code}\n")
        elif error is not None:
            traceback.print_exception(error)
        for stream in (sys.stdout, sys.stderr):
            with suppress(ValueError):  # closed
                stream.flush()
    finally:
        os._exit(status & 0xFF)


def _status(error: SystemExit) -> int:
    return error.code if isinstance(error.code, int) else int(error.code is not None)
