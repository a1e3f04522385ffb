"""The callbacks of dibs that wait for the commit of one of Django's connections. It does not import Django.

The transaction of a `TestCase` never commits, so there the application's outermost `atomic()` block counts. Django
has no signal for its end, and a block without a savepoint makes no call on its connection. So in tests,
`Atomic.__exit__` is wrapped. The project's own `on_commit` callbacks are left alone.
"""

import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any


class CommitCallback:
    """An `on_commit` callback of dibs. It runs at most once."""

    def __init__(self, call: Callable[[], object]) -> None:
        self.has_run = False
        self._call = call

    def __call__(self) -> None:
        if not self.has_run:
            self.has_run = True
            self._call()


class _Savepoints(set[str]):
    """The savepoints whose rollback discards a callback. Django itself lists only those of `atomic()`."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection.savepoint_ids)
        self._connection = connection
        self._count: int = connection.savepoint_state

    def __contains__(self, name: object) -> bool:
        number = str(name).rpartition("_x")[2]
        # After `clean_savepoints()`, a later savepoint can have a lower number.
        is_earlier = number.isdecimal() and int(number) <= self._count <= self._connection.savepoint_state
        return is_earlier or super().__contains__(name)


def on_commit(connection: Any, callback: CommitCallback) -> None:
    """Give a callback to a connection inside `atomic()`. If only a `TestCase` has opened a block, run it now."""
    if is_outside_application(connection):
        callback()
    else:
        connection.run_on_commit.append((_Savepoints(connection), callback, False))


def take_callbacks(connection: Any) -> list[CommitCallback]:
    """Remove the callbacks of dibs from a connection, and return them in their order."""
    entries = connection.run_on_commit
    connection.run_on_commit = [entry for entry in entries if not isinstance(entry[1], CommitCallback)]
    return [entry[1] for entry in entries if isinstance(entry[1], CommitCallback)]


def is_in_test_case(given: object) -> bool:
    """Tell whether this is a connection of Django, inside the transaction of a `TestCase`."""
    return any(map(_is_of_test_case, getattr(given, "atomic_blocks", ())))


def is_outside_application(connection: Any) -> bool:
    """Tell whether the connection's innermost block is that of a `TestCase`."""
    return any(map(_is_of_test_case, connection.atomic_blocks[-1:]))


def _is_of_test_case(block: object) -> bool:
    return getattr(block, "_from_testcase", False)


def watch_test_blocks() -> None:
    """From now on, run the callbacks at the end of the application's blocks in a `TestCase`, if Django is in use."""
    module: Any = sys.modules.get("django.db.transaction")
    if module is None or (leave := module.Atomic.__exit__).__module__ == __name__:
        return

    def leave_and_run(block: Any, kind: object, error: object, trace: object) -> None:
        connection = module.get_connection(block.using)
        is_committing = kind is None and not connection.needs_rollback
        leave(block, kind, error, trace)
        if is_committing and is_outside_application(connection):
            with ExitStack() as stack:  # one that raises must not stop the others
                for callback in reversed(take_callbacks(connection)):
                    stack.callback(callback)

    module.Atomic.__exit__ = leave_and_run
