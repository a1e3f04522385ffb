"""Measures text in terminal columns, and truncates or pads it to fit."""

import unicodedata
from collections.abc import Iterable

from dibs.text.escaping import visible

#: A piece of text with its style: one of the keys of `terminal.STYLES`, or "".
Span = tuple[str, str]
#: A line of the screen.
StyledLine = tuple[Span, ...]


def width_of(text: str) -> int:
    """Return the text's width in columns. A wide East Asian character takes two, and a combining one takes none."""
    return len(text) if text.isascii() else sum(map(_columns, text))


def _columns(sign: str) -> int:
    if unicodedata.combining(sign) or unicodedata.category(sign) in {"Mn", "Me"}:
        return 0
    return 2 if unicodedata.east_asian_width(sign) in {"W", "F"} else 1


def one_line(text: str) -> str:
    """Return untrusted text on one line, with its control characters escaped."""
    return " ".join(visible(text[:2000]).split())


def cut(text: str, room: int) -> str:
    """Truncate the text to `room` columns. An ellipsis marks the cut."""
    if width_of(text) <= room:
        return text
    if room < 1:
        return ""
    kept, used = [], 0
    for sign in text:
        used += _columns(sign)
        if used > room - 1:
            break
        kept.append(sign)
    return "".join(kept) + "…"


def left(text: str, room: int) -> str:
    """Return the text left-aligned in exactly `room` columns."""
    shown = cut(text, room)
    return shown + " " * (room - width_of(shown))


def right(text: str, room: int) -> str:
    """Return the text right-aligned in exactly `room` columns."""
    shown = cut(text, room)
    return " " * (room - width_of(shown)) + shown


def fit(spans: Iterable[Span], room: int) -> StyledLine:
    """Return a line of at most `room` columns."""
    fitted: list[Span] = []
    for text, style in spans:
        shown = cut(text, room)
        fitted.append((shown, style))
        room -= width_of(shown)
        if shown != text:
            break
    return tuple(fitted)


def unstyled(line: Iterable[Span]) -> str:
    """Return a line without its styles."""
    return "".join(text for text, _ in line).rstrip()
