"""What the standard streams can do on this system."""

import errno
import sys
from typing import TextIO

if sys.platform == "win32":
    from dibs.system.windows.console import enable_escapes

#: Whether `dibs.system.terminal` works on this system.
CAN_READ_KEYS = sys.platform != "win32"


def accepts_escapes(stream: TextIO) -> bool:
    """Tell whether a stream is a terminal that interprets escape sequences. On Windows, this switches them on."""
    if sys.platform == "win32":
        return stream.isatty() and enable_escapes(stream.fileno())
    else:  # noqa: RET505 -- type checkers skip only a branch
        return stream.isatty()


def is_reader_gone(error: OSError, stream: TextIO) -> bool:
    """Tell whether this error came from writing to a pipe whose reader has closed it."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        # Windows reports a closed pipe as an invalid argument. Only another write tells the two apart.
        try:
            print(file=stream, flush=True)
        except OSError:
            return True
    return isinstance(error, BrokenPipeError)
