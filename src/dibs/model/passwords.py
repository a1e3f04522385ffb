"""Keeps passwords out of the variables of a traceback's frames, which Sentry and `pytest -l` record.

A password that dibs passes on is `Hidden`. A function that handles one as plain text, as in a URL, is `sealed`.
"""

import functools
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, cast

#: The options whose values are secret.
SECRETS = ("password", "sslpassword", "oauth_client_secret")


class Hidden(str):
    """A text that its `repr` does not show. Any text that is built from it is plain."""

    __slots__ = ()

    def __repr__(self) -> str:
        """Return a placeholder."""
        return "<hidden by dibs>"


def hide_secrets(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options, with each secret `Hidden`."""
    return {name: Hidden(value) if value and name in SECRETS else value for name, value in options.items()}


def sealed[F: Callable[..., Any]](function: F) -> F:
    """Make a function's errors leave without the variables of its frames and of those below. The lines remain."""

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        outer = sys.exception()
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_frames(error, {id(outer)})  # the error that the caller is handling keeps its variables
            raise

    return cast("F", call)


def _clear_frames(error: BaseException | None, seen: set[int]) -> None:
    if error is None or id(error) in seen:
        return
    seen.add(id(error))
    entry = error.__traceback__
    while entry is not None:
        with suppress(RuntimeError):  # it is still running
            entry.tb_frame.clear()
        entry = entry.tb_next
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    for other in (error.__cause__, error.__context__, *members):
        _clear_frames(other, seen)
