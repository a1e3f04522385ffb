"""Tells where the manual is on this machine, for `dibs --help`.

The wheel has the Markdown of `docs/` in the folder where coding agents look for a package's `SKILL.md`.
"""

import os
from pathlib import Path

_PACKAGE = Path(__file__).parents[1]
#: In an installed wheel, and in a clone.
_FOLDERS = (_PACKAGE / ".agents" / "skills" / "dibs", _PACKAGE.parent.parent / "docs")


def describe_manual() -> str:
    """Return the last section of the help."""
    for folder in _FOLDERS:
        if os.path.isfile(folder / "SKILL.md"):  # noqa: PTH113 -- `Path.is_file` raises for an unreadable folder
            return f"manual:\n  {folder / 'index.md'}\n  For coding agents: {folder / 'SKILL.md'}\n"
    return "manual:\n  Not installed. It is in the folder docs of dibs' repository.\n"
