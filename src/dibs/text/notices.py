"""How a producer warns: `warn` for code that should change, `log` for what it finds at run time."""

import sys
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
lazy import logging

from dibs.text.escaping import visible

#: The file, line and module of the code that called dibs, for work that continues in another thread.
_CALLER: ContextVar[tuple[str, int, str] | None] = ContextVar("dibs_caller", default=None)


def warn(text: str) -> None:
    """Issue a `UserWarning` at the line that called dibs."""
    if (caller := _CALLER.get()) is None:
        warnings.warn(visible(text), stacklevel=_find_caller()[1])
    else:
        file, line, module = caller
        warnings.warn_explicit(visible(text), UserWarning, file, line, module)


def from_here[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Return the function for `in_thread`, so that its warnings point at the line that is calling dibs now."""
    frame, _ = _find_caller()
    caller = frame.f_code.co_filename, frame.f_lineno, frame.f_globals.get("__name__", "")

    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        _CALLER.set(caller)  # `in_thread` runs it in a copy of the context
        return function(*args, **kwargs)

    return call


def _find_caller() -> tuple[FrameType, int]:
    frame, level = sys._getframe(1), 1  # noqa: SLF001 -- documented
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("dibs."):
        frame, level = frame.f_back, level + 1
    return frame, level


def log(text: str) -> None:
    """Log a warning. It goes to standard error if the program has not configured logging."""
    logging.getLogger("dibs.producer").warning("%s", visible(text))
