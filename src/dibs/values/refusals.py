"""Why a value cannot arrive as it was sent. No text shows a value. `dibs.functions.places` adds where it stands."""

from typing import Any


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
