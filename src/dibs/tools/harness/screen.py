"""Output to a terminal or another stream: lines, an overwritten status line, colours, and the table of a verdict."""

import os
import shutil
from collections.abc import Sequence
from typing import TextIO

import msgspec

from dibs.system.console import accepts_escapes

#: The maximum width. More columns would only make the timeline's blocks longer.
_WIDEST = 120
_NARROWEST = 60
#: The characters that the encoding must support for the timeline.
_DRAWN = "█▌░·▲▼✗─┴└…–✓"

#: A piece of text and its SGR codes.
Span = tuple[str, str]
_KEPT = "32"
_BROKEN = "1;31"


class Screen:
    """Writes to a stream. Escape codes go to terminals only, and colours only without NO_COLOR."""

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self.is_terminal = accepts_escapes(out) and os.environ.get("TERM") != "dumb"
        self._has_colours = self.is_terminal and not os.environ.get("NO_COLOR")
        self.has_drawing = _can_encode(out, _DRAWN)
        self._is_transient = False

    @property
    def width(self) -> int:
        """The number of columns to use: the terminal's width within limits, or 80 without a terminal."""
        columns = shutil.get_terminal_size((80, 24)).columns if self.is_terminal else 80
        return max(_NARROWEST, min(columns, _WIDEST))

    def line(self, *spans: Span | str) -> None:
        """Write a line."""
        self._erase()
        self._out.write(self._render(spans) + "\n")
        self._out.flush()

    def transient(self, *spans: Span | str) -> None:
        """Write a line, cut to fit, that the next line overwrites. Does nothing without a terminal."""
        if self.is_terminal:
            self._erase()
            self._out.write(self._render(_fit(spans, shutil.get_terminal_size((80, 24)).columns)))
            self._out.flush()
            self._is_transient = True

    def clear(self) -> None:
        """Erase the transient line, if there is one."""
        self._erase()
        self._out.flush()

    def _erase(self) -> None:
        if self._is_transient:
            self._out.write("\r\x1b[2K")
            self._is_transient = False

    def _render(self, spans: Sequence[Span | str]) -> str:
        pairs = [(span, "") if isinstance(span, str) else span for span in spans]
        if not self._has_colours:
            return "".join(text for text, _ in pairs).rstrip()
        return "".join(f"\x1b[{codes}m{text}\x1b[0m" if codes else text for text, codes in pairs)


def _fit(spans: Sequence[Span | str], room: int) -> list[Span]:
    """Cut the spans to one row. If a line wraps, only its last row can be erased."""
    fitted: list[Span] = []
    for span in spans:
        text, codes = (span, "") if isinstance(span, str) else span
        fitted.append((text[:room], codes))
        room -= len(fitted[-1][0])
    return fitted


def _can_encode(out: TextIO, text: str) -> bool:
    try:
        text.encode(out.encoding or "ascii")
    except UnicodeEncodeError, LookupError:
        return False
    return True


class Figure(msgspec.Struct, frozen=True):
    """A line of a verdict's table. `is_kept` is None if the figure has no guarantee."""

    name: str
    value: str
    note: str = ""
    is_kept: bool | None = None


def table(lines: Sequence[Figure], *, has_drawing: bool = True) -> list[list[Span]]:
    """Return the table as text with colours."""
    kept, broken = ("✓", "✗") if has_drawing else ("ok", "NO")
    names = max(len(line.name) for line in lines)
    values = max(len(line.value) for line in lines)
    rows: list[list[Span]] = []
    for line in lines:
        mark = "" if line.is_kept is None else kept if line.is_kept else broken
        rows.append(
            [
                (f" {line.name.ljust(names)}  {line.value.rjust(values)} ", ""),
                (mark.ljust(len(kept)), _KEPT if line.is_kept else _BROKEN),
                (f"  {line.note}", "2"),
            ]
        )
    return rows
