"""Why a value cannot arrive as it was sent. No text shows a value. `dibs.functions.places` adds where it stands."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dibs.model.codec import one_line


class Refusal(Exception):
    """A part of a value would change."""

    def __init__(self, cause: str, part: Any = ...) -> None:
        super().__init__(cause)
        #: `...` if it is not known.
        self.part = part


class Unsendable(Refusal):
    """A part has no JSON form, or its class hides it. Not even `annotations="warn"` lets it pass."""


class Misfit(Refusal):
    """A part does not fit its annotation."""


class Unknown(Misfit):
    """A part has a field or a class that this process lacks."""


@contextmanager
def refusing(kind: type[Refusal]) -> Iterator[None]:
    """Turn any error into this refusal. The code of a class runs inside, and may raise anything."""
    try:
        yield
    except Refusal:
        raise
    except Exception as error:
        raise kind(one_line(error)) from error
