"""Refuses an enqueue while dibs imports your code, because each executor and command would repeat it."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from dibs.errors import UsageError

#: A mark for each import that is under way. None stands for one that concerns every thread.
IMPORTS: list[object | None] = []
_MARK: ContextVar[object | None] = ContextVar("dibs-import", default=None)


@contextmanager
def importing(*, beside_jobs: bool = False) -> Iterator[None]:
    """Refuse enqueues in this block. `beside_jobs`: only those of its own context, because jobs may be running."""
    mark = object() if beside_jobs else None
    token = _MARK.set(mark)
    IMPORTS.append(mark)
    try:
        yield
    finally:
        IMPORTS.remove(mark)
        _MARK.reset(token)


def refuse_in_import() -> None:
    """Raise `UsageError` if the caller is part of an import."""
    if _MARK.get() in IMPORTS:
        raise UsageError(
            "This enqueue would be repeated whenever a worker or a command imports the module, so nothing was "
            'stored. Move it under `if __name__ == "__main__":`, or into an on_start hook for each executor.'
        )
