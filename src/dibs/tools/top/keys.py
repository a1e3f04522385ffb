"""Translates terminal input into the names of keys."""

from __future__ import annotations

import re

#: The escape sequences of xterm, its application mode, the Linux console and rxvt.
_NAMES = {
    "[A": "up", "[B": "down", "[C": "right", "[D": "left", "[H": "home", "[F": "end",
    "OA": "up", "OB": "down", "OC": "right", "OD": "left", "OH": "home", "OF": "end",
    "[1~": "home", "[7~": "home", "[4~": "end", "[8~": "end", "[5~": "page-up", "[6~": "page-down", "[Z": "back-tab",
}  # fmt: skip
_CONTROLS = {"\t": "tab", "\x1b": "escape", "\n": "enter", "\r": "enter", "\x7f": "backspace", "\b": "backspace"}
#: Matches a whole escape sequence, or else one character.
_KEY = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|O[@-~])|\x1b|[^\x1b]", re.DOTALL)


def names(text: str) -> list[str]:
    """Return the names of the keys in the input. A letter is its own name. Unknown sequences are skipped."""
    found: list[str] = []
    for key in _KEY.finditer(text):
        if key[1] is None:
            found.append(_CONTROLS.get(key[0], key[0]))
        elif key[1] in _NAMES:
            found.append(_NAMES[key[1]])
    return found
