"""Notices when an application's SQLAlchemy session or outermost savepoint commits inside a test's transaction."""

from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

lazy from sqlalchemy import event

from dibs.process.lending import Lent


class SqlAlchemyBlocks:
    """Follows the sessions and connections that were given to `enqueue_in` or `aenqueue_in`.

    Args:
        report: gets a committed action, and a function that tells whether the transaction around it is still open.
    """

    def __init__(self, report: Callable[[Callable[[], object], Callable[[], bool]], None]) -> None:
        self._report = report
        #: The steps that follow the commit of each block. After a rollback, they never run.
        self._steps: WeakKeyDictionary[Any, list[Callable[[], None]]] = WeakKeyDictionary()
        self._listeners: WeakKeyDictionary[Any, tuple[str, Callable[..., None]]] = WeakKeyDictionary()

    def follow(self, given: Any, action: Callable[[], object]) -> None:
        """Report `action` when all blocks that are open now have committed. Other kinds of connection are ignored."""
        target, blocks = _unwrap(given), []
        if hasattr(target, "get_bind"):
            self._listen(target, "after_commit", self._after_commit)
            outer, block = target.connection().get_transaction(), _innermost(target)
            while block is not None:
                if block.nested or block.parent is None:  # the others belong to a flush
                    blocks.append(block)
                block = block.parent
        elif hasattr(target, "exec_driver_sql"):
            self._listen(target, "after_execute", self._after_execute)
            outer, block = target.get_transaction(), target.get_nested_transaction()
            while block is not None:
                blocks.append(block)
                block = block._previous_nested  # noqa: SLF001 -- no public name leads outwards
        else:
            return
        self._wait(blocks, partial(self._report, action, lambda: bool(outer.is_active)))

    def close(self) -> None:
        """Stop listening."""
        for target, (name, listener) in self._listeners.items():
            _events().remove(target, name, listener)

    def _listen(self, target: Any, name: str, listener: Callable[..., None]) -> None:
        if target not in self._listeners:
            self._listeners[target] = name, listener
            _events().listen(target, name, listener)

    def _wait(self, blocks: list[Any], report: Callable[[], None]) -> None:
        if blocks:
            self._steps.setdefault(blocks[0], []).append(partial(self._wait, blocks[1:], report))
        else:
            report()

    def _after_commit(self, session: Any) -> None:
        self._continue(_innermost(session))

    def _after_execute(self, connection: Any, statement: object, *_: object) -> None:
        """The event `release_savepoint` would come before the statement, which may fail."""
        if type(statement).__name__ == "ReleaseSavepointClause":
            self._continue(connection.get_nested_transaction())

    def _continue(self, committed: object) -> None:
        for step in self._steps.pop(committed, ()):
            step()


def _unwrap(given: Any) -> Any:
    """Return the synchronous session or connection behind a scoped or an asynchronous one."""
    if not isinstance(given, Lent):
        return given() if hasattr(given, "session_factory") else given

    async def in_callers_task() -> Any:
        found = _unwrap(given.value)
        return getattr(found, "sync_session", None) or getattr(found, "sync_connection", None)

    return given.wait(in_callers_task)


def _innermost(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


def _events() -> Any:
    return event
