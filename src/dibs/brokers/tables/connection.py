"""The part of a database driver that shared statements use. A connection or a cursor of `sqlite3` fits."""

from collections.abc import Iterable, Iterator
from typing import Any, Protocol


class Cursor(Protocol):
    """The result of a statement, as in PEP 249."""

    @property
    def rowcount(self) -> int:
        """The number of changed rows."""
        ...

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        ...

    def fetchmany(self, size: int, /) -> list[Any]:
        """Return at most `size` rows."""
        ...

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        ...

    def __iter__(self) -> Iterator[Any]: ...


class Connection(Protocol):
    """Runs statements. Its caller begins and ends the transactions."""

    def execute(self, statement: str, parameters: Any = ..., /) -> Cursor:
        """Run a statement with a sequence or a mapping of parameters."""
        ...

    def executemany(self, statement: str, parameters: Iterable[Any], /) -> Cursor:
        """Run a statement once for each set of parameters."""
        ...
