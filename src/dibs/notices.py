"""How a producer warns: `warn` for code that should change, `log` for what it finds at run time."""

from __future__ import annotations

import sys
import warnings

from dibs.text import visible


def warn(text: str) -> None:
    """Issue a `UserWarning` at the line that called dibs."""
    frame, level = sys._getframe(), 1  # noqa: SLF001 -- `skip_file_prefixes` needs Python 3.12
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("dibs."):
        frame, level = frame.f_back, level + 1
    warnings.warn(visible(text), stacklevel=level)


def log(text: str) -> None:
    """Log a warning. It goes to standard error if the program has not configured logging."""
    import logging  # noqa: PLC0415 -- keeps `import dibs` light

    logging.getLogger("dibs.producer").warning("%s", visible(text))
