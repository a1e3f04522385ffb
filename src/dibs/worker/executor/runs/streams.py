"""An executor's standard output and error, restored after a job has replaced, redirected or closed them."""

import io
import logging
import os
import sys
from contextlib import suppress
from typing import Any

from dibs.system.forks import at_fork

_DESCRIPTORS = {"stdout": 1, "stderr": 2}


def flush_each_line() -> None:
    """Make `print` appear at once. In a pipe, Python would hold back 8 KiB."""
    if isinstance(sys.stdout, io.TextIOWrapper) and not is_closed(sys.stdout):
        sys.stdout.reconfigure(line_buffering=True)


def escape_unprintable() -> None:
    """Keep `print` from failing a job if the output's encoding lacks a character, as in a pipe on Windows."""
    out = sys.stdout
    if isinstance(out, io.TextIOWrapper) and not out.encoding.lower().startswith("utf"):
        out.reconfigure(errors="backslashreplace")


class SavedStreams:
    """A snapshot of the standard streams."""

    def __init__(self) -> None:
        flush_each_line()  # the app may have installed a stream of its own
        self._streams = {name: getattr(sys, name) for name in _DESCRIPTORS}
        self._was_reopened = False
        # Without a stream, the worker was started with that descriptor closed, and it may now be another file's.
        self._copies = {number: os.dup(number) for name, number in _DESCRIPTORS.items() if self._streams[name]}
        at_fork(after_in_child=self._close)

    def restore(self) -> bool:
        """Restore the saved streams, and return whether that was necessary."""
        replaced = [name for name, stream in self._streams.items() if getattr(sys, name) is not stream]
        for name in replaced:
            with suppress(Exception):  # the job's own object may raise anything
                getattr(sys, name).flush()
            setattr(sys, name, self._streams[name])
        if replaced:
            self.restore_descriptors()  # the finalizer of `os.fdopen(1)` closes the descriptor
        self.reopen()
        was_reopened, self._was_reopened = self._was_reopened, False
        return was_reopened or bool(replaced)

    def reopen(self) -> None:
        """Replace the streams that are closed."""
        for name, saved in self._streams.items():
            if is_closed(saved):
                self.restore_descriptors()
                encoding, errors = getattr(saved, "encoding", None), getattr(saved, "errors", None)
                self._streams[name] = os.fdopen(_DESCRIPTORS[name], "w", 1, encoding, errors, closefd=False)
                for handler in logging.getLogger().handlers:
                    if vars(handler).get("stream") is saved:
                        vars(handler)["stream"] = self._streams[name]  # `setStream` would flush the closed one
            if is_closed(getattr(sys, name)):
                setattr(sys, name, self._streams[name])
                self._was_reopened = True

    def restore_descriptors(self) -> bool:
        """Point descriptors 1 and 2 at their saved files, and return whether that was necessary."""
        changed = [number for number, copy in self._copies.items() if not _is_same_file(number, copy)]
        for number in changed:
            os.dup2(self._copies[number], number)
        return bool(changed)

    def _close(self) -> None:
        """Close the copies in a forked child: a daemon would keep the worker's pipes open."""
        while self._copies:
            os.close(self._copies.popitem()[1])


def is_closed(stream: Any) -> bool:
    """Return whether a stream, which may be any object, can no longer be written to."""
    try:
        return getattr(stream, "closed", False) is True
    except ValueError:  # its buffer was detached
        return True


def _is_same_file(descriptor: int, other: int) -> bool:
    try:
        return os.path.sameopenfile(descriptor, other)
    except OSError:
        return False
