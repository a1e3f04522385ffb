"""`enqueue_in` inside a sandbox: holds jobs back until the caller's transaction commits.

Nothing is written to the caller's database. On SQLite, the connection's trace callback reports commits and rollbacks.
A test's own transaction never commits. In Django's `TestCase`, or with `in_test_transaction`, the commit of the
application's block counts.
"""

import re
import sqlite3
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dibs.brokers.postgres.caller.kind import is_postgres
from dibs.brokers.sqlite import caller_transaction
from dibs.client.django_blocks import CommitCallback, is_in_test_case, on_commit
from dibs.process.lending import Lent
from dibs.testing.async_sqlite import join_aiosqlite
from dibs.testing.sqlalchemy_blocks import SqlAlchemyBlocks
from dibs.text import notices
lazy from dibs.brokers.postgres.caller.commit_listener import CommitListener

Action = Callable[[], object]

_ADVICE = (
    " Jobs wait for the commit of an outer transaction. If the test never commits it, use "
    "Sandbox(in_test_transaction=True), or set dibs_sandbox.in_test_transaction = True."
)


class WatchedConnections:
    """The connections that were given to `enqueue_in`. Thread-safe."""

    def __init__(self, *, in_test_transaction: bool) -> None:
        self.in_test_transaction = in_test_transaction
        self._sqlalchemy = SqlAlchemyBlocks(self._on_inner_commit)
        #: For each commit that did not count, whether its jobs still wait.
        self._held: list[Callable[[], bool]] = []
        self._has_warned = False
        self._tracers: dict[sqlite3.Connection, _Tracer] = {}
        #: By connection of aiosqlite. Their callbacks stay, because only a coroutine could remove them.
        self._async_tracers: dict[object, _Tracer] = {}
        self._listener: CommitListener | None = None
        self._committed: deque[Action] = deque()
        self._lock = threading.RLock()

    def on_commit(self, given: Any, action: Action) -> None:
        """Run `action` in the first `flush` after the commit. Raises `UsageError` as `enqueue_in` does."""
        action = CommitCallback(action)  # the outer transaction may commit after all
        self._on_real_commit(given, action)
        commit = CommitCallback(lambda: self._committed.append(action))
        if is_in_test_case(given):
            on_commit(given, commit)
        else:
            self._sqlalchemy.follow(given, commit)

    def advice(self) -> str:
        """Return sentences to append to an error if jobs wait for a commit that may never come; otherwise ""."""
        return _ADVICE if any(is_waiting() for is_waiting in self._held) else ""

    def warn(self) -> None:
        """Log the advice, at most once."""
        if not self._has_warned and (advice := self.advice()):
            self._has_warned = True
            notices.log(f"the sandbox does not have all jobs yet.{advice}")

    def _on_inner_commit(self, commit: Action, is_waiting: Callable[[], bool]) -> None:
        if self.in_test_transaction:
            commit()
        else:
            self._held.append(is_waiting)

    def _on_real_commit(self, given: object, action: Action) -> None:
        if isinstance(given, Lent) and given.wait(lambda: self._trace_aiosqlite(given.value, action)):
            return
        if is_postgres(given):
            self._listen().add(given, action)
            return
        connection = caller_transaction.unwrap(given)
        caller_transaction.join_transaction(connection, connection.cursor())
        if connection not in self._tracers:
            self._tracers[connection] = _Tracer(connection, self._committed)
            connection.set_trace_callback(self._tracers[connection].trace)
        self._tracers[connection].add(action)

    async def _trace_aiosqlite(self, given: object, action: Action) -> bool:
        connection = await join_aiosqlite(given)
        if connection is None:
            return False
        tracer = self._async_tracers.setdefault(connection, _Tracer(connection, self._committed))
        await connection.set_trace_callback(tracer.trace)
        tracer.add(action)
        return True

    def flush(self) -> bool:
        """Run the actions of committed transactions, and return whether there were any."""
        with self._lock:
            for tracer in [*self._tracers.values(), *self._async_tracers.values()]:
                tracer.check_end()
            if self._listener is not None:
                self._listener.poll()
            has_any = bool(self._committed)
            while self._committed:
                self._committed.popleft()()
            return has_any

    def close(self) -> None:
        """Stop tracing and listening."""
        self._sqlalchemy.close()
        if self._listener is not None:
            self._listener.close()
        for connection in self._tracers:
            with suppress(sqlite3.ProgrammingError):  # it is closed, or belongs to another thread
                connection.set_trace_callback(None)

    def _listen(self) -> CommitListener:
        with self._lock:
            self._listener = self._listener or CommitListener(self._committed.append)
            return self._listener


class _Tracer:
    """Follows the transactions of one connection. SQLite reports each statement before it runs, and it may fail."""

    def __init__(self, connection: sqlite3.Connection, committed: deque[Action]) -> None:
        self._connection = connection
        self._committed = committed
        self._lock = threading.RLock()
        self._pending: list[Action] = []
        #: The open savepoints, innermost first, each with the number of actions before it.
        self._savepoints: list[tuple[str, int]] = []
        self._is_committing = False

    def add(self, action: Action) -> None:
        with self._lock:
            self._pending.append(action)
            self._is_committing = False

    def check_end(self) -> None:
        """If the transaction has ended, commit or discard its actions according to its last statement."""
        with self._lock:
            with suppress(sqlite3.ProgrammingError, ValueError):  # closed; aiosqlite raises the second
                if self._connection.in_transaction:
                    return
            if self._is_committing:
                self._committed.extend(self._pending)
            self._pending, self._savepoints = [], []

    def trace(self, statement: str) -> None:
        if statement.startswith("-- ") and "\n" not in statement:  # SQLite's own, as when FTS writes at a commit
            return
        words = re.findall(r"\w+", re.sub(r"(?s)--[^\n]*|/\*.*?\*/", " ", statement).lower())
        with self._lock:
            self.check_end()
            self._is_committing = words[:1] in (["commit"], ["end"], ["release"])
            match words:
                case ["savepoint", *_, name]:
                    self._savepoints.insert(0, (name, len(self._pending)))
                case ["release", *_, name]:
                    self._unwind(name)
                    del self._savepoints[:1]
                case ["rollback", *middle, name] if "to" in middle:
                    del self._pending[self._unwind(name) :]
                case _:
                    pass

    def _unwind(self, name: str) -> int:
        """Drop the savepoints inside this one, and return its position. An unknown one is older than all actions."""
        while self._savepoints and self._savepoints[0][0] != name:
            del self._savepoints[0]
        return self._savepoints[0][1] if self._savepoints else 0
