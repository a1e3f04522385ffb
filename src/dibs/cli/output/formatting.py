"""Formats times, durations, sizes and message bodies as text and for JSON."""

import datetime as dt
import shutil
import sys
from collections.abc import Mapping

import msgspec

from dibs.model.pauses import PausedTask
from dibs.model.serialization.encrypted import with_labels
from dibs.text.escaping import visible
lazy from dibs.system.dates import LAST_MS


def clock(ms: int) -> str:
    """Format a time for display, in the local time zone."""
    return dt.datetime.fromtimestamp(_seconds(ms)).isoformat(" ", "milliseconds")  # noqa: DTZ006 -- local time


def iso(ms: int | None, zone: dt.tzinfo | None) -> str | None:
    """Format a time as ISO 8601. If `zone` is None, use the local time zone."""
    if ms is None:
        return None
    return dt.datetime.fromtimestamp(_seconds(ms), dt.UTC).astimezone(zone).isoformat(timespec="milliseconds")


def _seconds(ms: int) -> float:
    """Return a timestamp that has a date. Some producers use a later one for "never"."""
    return min(ms, LAST_MS) / 1000


def age(ms: int | None, now: float) -> str:
    """Return how long ago something was, in its largest unit."""
    if ms is None:
        return "at an unknown time"
    seconds = max(0, int(now - ms / 1000))
    for unit, size in (("d", 86400), ("h", 3600), ("m", 60)):
        if seconds >= size:
            return f"{seconds // size}{unit} ago"
    return f"{seconds}s ago"


def span(ms: int | None) -> str:
    """Format a duration. Longer durations are less precise."""
    if ms is None:
        return "-"
    seconds = max(0, ms) / 1000
    if seconds < 100:
        return f"{seconds:.3f} s" if seconds < 1 else f"{seconds:.1f} s"
    minutes, hours, days = int(seconds // 60), int(seconds // 3600), int(seconds // 86400)
    if minutes < 60:
        return f"{minutes}m {int(seconds % 60)}s"
    return f"{hours}h {minutes % 60}m" if hours < 48 else f"{days}d {hours % 24}h"


def count(number: int, one: str, many: str) -> str:
    """Return a number with its noun."""
    return f"{number} {one if number == 1 else many}"


def room_for(columns: int | None = None) -> int:
    """Return these columns, or by default the terminal's width. Output into a pipe or a file has no limit."""
    return (columns or shutil.get_terminal_size().columns) if sys.stdout.isatty() else sys.maxsize


def cut(text: str, room: int) -> str:
    """Return text on one line, truncated to `room` characters."""
    line = " ".join(visible(text).split())
    return line if len(line) <= room else line[: max(room - 1, 0)] + "…"


def text_of(body: bytes) -> str | None:
    """Decode a body as UTF-8. Return None if it is not valid."""
    try:
        return body.decode()
    except UnicodeDecodeError:
        return None


def pretty(body: bytes) -> str:
    """Return a body as text, indented if it is JSON."""
    try:
        return with_labels(msgspec.json.format(body, indent=2).decode())  # preserves names, numbers and order
    except msgspec.DecodeError, RecursionError, UnicodeDecodeError:
        return body.decode("utf-8", "backslashreplace")


def header_lines(headers: Mapping[str, object]) -> list[str]:
    """Return one indented line per header, even if its name has a line break."""
    return [f"  {name if name.isprintable() else repr(name)}: {value!r}" for name, value in headers.items()]


def describe_pause(pause: PausedTask) -> str:
    """Return a pause as a line for a terminal, with times in the local time zone."""
    end = "" if pause.until is None else f" until {clock_seconds(pause.until)}"
    return f"task {visible(pause.task)} is paused since {clock_seconds(pause.since)}{end}"


def clock_seconds(ms: int) -> str:
    """Return a time as `clock` does, without the fraction of a second."""
    return clock(ms).partition(".")[0]
