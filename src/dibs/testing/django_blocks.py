"""Notices when an application's outermost `atomic()` block commits inside the transaction of Django's `TestCase`.

Django has no signal for that, and a block without a savepoint makes no call on its connection. `Atomic.__exit__` is
therefore wrapped while a sandbox is open. The project's own `on_commit` callbacks are left alone.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from dibs.client.connection import CommitCallback


class DjangoBlocks:
    """Follows the `on_commit` callbacks of dibs.

    Args:
        report: gets a function that runs a committed callback, and one that tells whether it still waits.
    """

    def __init__(self, report: Callable[[Callable[[], object], Callable[[], bool]], None]) -> None:
        self._report = report
        #: By `id`. Only Django holds them, so a rollback removes them here too.
        self._callbacks: WeakValueDictionary[int, CommitCallback] = WeakValueDictionary()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """See the end of each block, if the process uses Django."""
        module: Any = sys.modules.get("django.db.transaction")
        if module is None:
            yield
            return
        leave = module.Atomic.__exit__

        def leave_and_report(block: Any, kind: object, error: object, trace: object) -> None:
            connection = module.get_connection(block.using)
            is_committing = kind is None and not connection.needs_rollback
            leave(block, kind, error, trace)
            if is_committing and self._callbacks and _is_outside_application(connection):
                self._report_committed(connection)

        module.Atomic.__exit__ = leave_and_report
        try:
            yield
        finally:
            module.Atomic.__exit__ = leave

    def follow(self, connection: Any, callback: CommitCallback) -> None:
        """Report a callback that the connection has. Outside the application's blocks, that happens at once."""
        if _is_outside_application(connection):
            self._report_one(connection, callback)
        else:
            self._callbacks[id(callback)] = callback

    def _report_committed(self, connection: Any) -> None:
        with ExitStack() as stack:  # one that raises must not stop the others
            for _, callback, _ in reversed(connection.run_on_commit):
                if self._callbacks.pop(id(callback), None) is not None:
                    stack.callback(self._report_one, connection, callback)

    def _report_one(self, connection: Any, callback: CommitCallback) -> None:
        self._report(partial(_run, connection, callback), partial(_is_waiting, connection, callback))


def is_in_test_case(given: object) -> bool:
    """Tell whether this is a connection of Django, inside the transaction of a `TestCase`."""
    return any(map(_is_of_test_case, getattr(given, "atomic_blocks", ())))


def _is_outside_application(connection: Any) -> bool:
    return any(map(_is_of_test_case, connection.atomic_blocks[-1:]))


def _is_of_test_case(block: object) -> bool:
    return getattr(block, "_from_testcase", False)


def _run(connection: Any, callback: CommitCallback) -> None:
    """Take a callback from Django, whose `captureOnCommitCallbacks` would run it again, and run it."""
    connection.run_on_commit = [entry for entry in connection.run_on_commit if entry[1] is not callback]
    if not callback.has_run:
        callback()


def _is_waiting(connection: Any, callback: CommitCallback) -> bool:
    return not callback.has_run and any(entry[1] is callback for entry in connection.run_on_commit)
