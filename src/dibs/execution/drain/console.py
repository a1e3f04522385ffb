"""Prints the failures of `app.drain()` that no log handler would show. In a worker, the supervisor prints them."""

from __future__ import annotations

import logging
import sys
from contextlib import suppress

from dibs.execution.outcome_log import LogEntry, has_handlers, prints
from dibs.system.thread_stacks import calls, innermost_frames
from dibs.text.logformat import indented

_TEST_RUNNERS = ("_pytest.runner", "unittest.case", "unittest.suite", "doctest")


def print_failure(entry: LogEntry) -> None:
    """Write a failure to standard error, unless the program has its own place for it or is a test."""
    with suppress(AttributeError, OSError, ValueError):  # the stream can be None, a stand-in, full or closed
        if _would_be_missed(entry) and not _is_test():
            sys.stderr.write(indented(f"{entry.text % entry.values}\n{entry.traceback}".rstrip()) + "\n")


def _would_be_missed(entry: LogEntry) -> bool:
    """Tell whether logging is not set up, or only for the terminal, whose handlers `outcome_log` skips."""
    logger = logging.getLogger("dibs.outcomes")
    if has_handlers() or not logger.propagate or not logger.isEnabledFor(entry.level):
        return False
    return not logger.hasHandlers() or (any(map(prints, logging.getLogger().handlers)) and sys.stderr.isatty())


def _is_test() -> bool:
    frames = (frame for top in innermost_frames().values() for frame in calls(top))
    return any(frame.f_globals.get("__name__") in _TEST_RUNNERS for frame in frames)
