"""Ends the PostgreSQL queries of a run that is interrupted. The server would finish them, and might commit them.

An interrupt either makes the thread leave its query, or cannot reach the thread until the query ends. Only the query
that ran at the moment of the interrupt is cancelled, never one with which the job cleans up.
"""

import logging
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
from typing import Any

from dibs import JobCancelled, JobTimeout
from dibs.current import watch_here
from dibs.django.transactions import read_status
from dibs.system.thread_stacks import innermost_frames

log = logging.getLogger("dibs.worker")

#: libpq's status while a statement runs.
_ACTIVE = 1
#: Seconds for the server to accept a request to cancel.
_TIMEOUT = 2.0

#: Each job has a context of its own, so nothing resets this.
_CURRENT: ContextVar[Queries] = ContextVar("dibs-django-queries")


class Queries:
    """The connections of one run. It implements `dibs.current.BlockingCalls`."""

    def __init__(self) -> None:
        self.blocks_signals = "psycopg2" in sys.modules
        #: The thread that uses each connection.
        self.threads: dict[Any, int] = {}

    def attach(self) -> None:
        """Serve the current run."""
        _CURRENT.set(self)
        if (watch := watch_here()) is not None:
            watch.end_with_interrupt(self)

    def abandon(self) -> None:
        for connection, thread in self.threads.copy().items():
            if thread == threading.get_ident():
                _cancel(connection)

    def find_running(self) -> Callable[[], None]:
        running = self._find_frames()

        def end() -> None:
            for connection, frame in self._find_frames().items():
                if running.get(connection) is frame:
                    _cancel(connection)

        return end

    def _find_frames(self) -> dict[Any, FrameType]:
        """Return the frame that waits for each running query. A later query has another."""
        frames, threads = innermost_frames(), self.threads.copy()
        return {each: frames[thread] for each, thread in threads.items() if thread in frames and _is_active(each)}


def follow(connection: Any) -> None:
    """Add an open PostgreSQL connection of the calling thread to its run, if there is one."""
    if read_status(connection) is not None and (queries := _CURRENT.get(None)) is not None:
        queries.threads[connection] = threading.get_ident()
        if _execute not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, _execute)  # Django removes the others from the end


def _execute(execute: Callable[..., Any], sql: Any, params: Any, many: Any, context: dict[str, Any]) -> Any:
    """Run a query. An interrupt from another greenlet comes without a call of `abandon`."""
    try:
        return execute(sql, params, many, context)
    except JobTimeout, JobCancelled:
        connection = context["connection"]
        _cancel(connection)
        if connection.autocommit and _is_active(connection):
            connection.close()  # the driver would refuse the job's next query. `atomic()` closes it by itself.
        raise


def _is_active(connection: Any) -> bool:
    return read_status(connection) == _ACTIVE


def _cancel(connection: Any) -> None:
    driver = connection.connection
    if driver is None or not _is_active(connection):
        return
    try:
        if hasattr(driver, "cancel_safe"):
            driver.cancel_safe(timeout=_TIMEOUT)
        else:
            driver.cancel()
    except connection.Database.Error as error:
        log.warning(
            "An interrupted job's query could not be cancelled. database=%s error=%s", connection.alias, error
        )
