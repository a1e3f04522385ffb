"""Draws on the terminal line by line and reads single keys. The terminal is restored on every exit."""

import codecs
import os
import re
import signal
import sys
from collections.abc import Sequence
from types import FrameType
from typing import Any, TextIO

from dibs.system.polling import Waker
from dibs.system.terminal import RESIZE, SUSPEND, read_single_keys, suspend, wait_for_key
from dibs.tools.top.cells import StyledLine, unstyled, width_of

#: The SGR codes of each style: its attributes, and its colour, which NO_COLOR leaves out.
STYLES: dict[str, tuple[str, str]] = {
    "": ("", ""),
    "title": ("1", ""),
    "dim": ("2", ""),
    "head": ("1;4", ""),
    "rest": ("2;4", ""),
    "good": ("", "32"),
    "warn": ("", "33"),
    "bad": ("1", "31"),
}
#: Replacements for characters that the terminal's encoding lacks.
_ASCII = str.maketrans("▸█░…·–−↑↓", ">#.~.--^v")
#: Switch to the alternate screen, without a cursor or line wrapping; and switch back.
_ENTER, _LEAVE = "\x1b[?1049h\x1b[?25l\x1b[?7l\x1b[2J", "\x1b[?7h\x1b[?25h\x1b[?1049l"
_SIGNALS = (RESIZE, SUSPEND, signal.SIGTERM)
#: The escape sequences of xterm, its application mode, the Linux console and rxvt.
_KEY_NAMES = {
    "[A": "up", "[B": "down", "[C": "right", "[D": "left", "[H": "home", "[F": "end",
    "OA": "up", "OB": "down", "OC": "right", "OD": "left", "OH": "home", "OF": "end",
    "[1~": "home", "[7~": "home", "[4~": "end", "[8~": "end", "[5~": "page-up", "[6~": "page-down", "[Z": "back-tab",
}  # fmt: skip
_CONTROLS = {"\t": "tab", "\x1b": "escape", "\n": "enter", "\r": "enter", "\x7f": "backspace", "\b": "backspace"}
#: Matches a whole escape sequence, or else one character.
_KEY = re.compile(r"\x1b(\[[0-?]*[ -/]*[@-~]|O[@-~])|\x1b|[^\x1b]", re.DOTALL)


def can_be_drawn_on() -> bool:
    """Tell whether standard input and output are a terminal that supports escape sequences."""
    return (
        sys.stdin.isatty() and sys.stdout.isatty() and os.environ.get("TERM", "dumb") not in {"dumb", "unknown", ""}
    )


class Terminal:
    """The terminal at standard input and output. One thread uses it, but any thread may call `wake`."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._in = sys.stdin.fileno()
        self._has_colours = not os.environ.get("NO_COLOR")
        self._encoding = out.encoding or "ascii"
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._waker = Waker()
        self._shown: list[str] = []
        self._size = (0, 0)
        self._handlers: dict[int, Any] = {}

    def __enter__(self) -> Terminal:
        for number in _SIGNALS:
            self._handlers[number] = signal.signal(number, self._on_signal)
        self._enter()
        return self

    def __exit__(self, *_: object) -> None:
        self._leave()
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    @property
    def size(self) -> tuple[int, int]:
        """The current number of columns and rows."""
        columns, rows = os.get_terminal_size(self._out.fileno())
        return columns or 80, rows or 24  # a serial line reports no size

    def paint(self, lines: Sequence[StyledLine], size: tuple[int, int]) -> None:
        """Show these lines. Unchanged lines are not sent again."""
        # A full line is not followed by "erase the rest": the cursor is still on its last character.
        rendered = [self._render(line) + "\x1b[K" * (width_of(unstyled(line)) < size[0]) for line in lines]
        text = ""
        if size != self._size:
            self._size, self._shown = size, []
            text = "\x1b[2J"
        for place, line in enumerate(rendered):
            if place >= len(self._shown) or self._shown[place] != line:
                text += f"\x1b[{place + 1};1H{line}"
        self._shown = rendered
        self._write(text)

    def read(self, timeout: float) -> list[str]:
        """Return the keys that are pressed within this time. `wake` ends the wait."""
        if not wait_for_key(self._in, self._waker, timeout):
            return []
        data = os.read(self._in, 4096)
        if not data:
            raise EOFError("The terminal is gone.")
        return key_names(self._decoder.decode(data))

    def wake(self) -> None:
        """Make `read` return."""
        self._waker.wake()

    def _enter(self) -> None:
        self._restore_input = read_single_keys(self._in)
        self._shown = []
        self._write(_ENTER)

    def _leave(self) -> None:
        try:
            self._write(_LEAVE)
        finally:
            self._restore_input()

    def _on_signal(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002 -- the handler's form
        if number == signal.SIGTERM:
            raise SystemExit(128 + number)
        if number == SUSPEND:
            self._leave()
            suspend()
            self._enter()
        self.wake()

    def _render(self, line: StyledLine) -> str:
        if line and not unstyled(line):
            return ""
        return "".join(self._styled(text, style) for text, style in line)

    def _styled(self, text: str, style: str) -> str:
        codes = [code for name in style.split() for code in STYLES[name][: 1 + self._has_colours] if code]
        return f"\x1b[{';'.join(codes)}m{text}\x1b[0m" if codes and text else text

    def _write(self, text: str) -> None:
        if not text:
            return
        try:
            text.encode(self._encoding)
        except UnicodeEncodeError:
            text = text.translate(_ASCII).encode(self._encoding, "replace").decode(self._encoding)
        self._out.write(text)
        self._out.flush()


def key_names(text: str) -> list[str]:
    """Return the names of the keys in the input. A letter is its own name. Unknown sequences are skipped."""
    found: list[str] = []
    for key in _KEY.finditer(text):
        if key[1] is None:
            found.append(_CONTROLS.get(key[0], key[0]))
        elif key[1] in _KEY_NAMES:
            found.append(_KEY_NAMES[key[1]])
    return found
