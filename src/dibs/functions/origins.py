"""Record which imports built an app, so that an embedded worker can repeat them in the same order.

The modules of the tasks would not be enough: the order decides how hooks nest and whether a circular import works.
"""

from __future__ import annotations

import sys
from types import FrameType

from dibs.functions.module import MAIN


class Origins:
    """The import chains that created an app or registered something with it, oldest first."""

    def __init__(self) -> None:
        self.chains: dict[tuple[str, ...], None] = {}

    def record(self) -> None:
        """Add the chain of the current call."""
        self.chains[import_chain()] = None


def import_chain() -> tuple[str, ...]:
    """Return the module that called dibs, then the modules that are being imported, from the inside out."""
    chain: list[str] = []
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 -- documented, and `inspect` is slow to import
    while frame is not None:
        if not chain or frame.f_code.co_name == "<module>":
            name = str(frame.f_globals.get("__name__"))
            # Further out, the main module is only the launcher, such as uvicorn.
            if not name.startswith("dibs.") and not (chain and name in MAIN):
                chain.append(name)
        frame = frame.f_back
    return tuple(chain)
