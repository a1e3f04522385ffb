"""Formats dead letters as text and as JSON."""

from __future__ import annotations

import base64
import datetime as dt
import functools
import re
import shutil
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from dibs.cli.formatting import age, count, header_lines, iso, pretty, text_of
from dibs.client.terms import format_tags
from dibs.model.headers import user_headers
from dibs.model.raised import gist, raised_in
from dibs.text.escaping import visible

if TYPE_CHECKING:
    from dibs.outcome import Cause, DeadLetter

#: The first fields of a detail page, in order.
_HEAD = (
    "id", "queue", "task", "reason", "died", "worker", "attempts", "crashes", "enqueued", "priority", "content_type",
)  # fmt: skip
#: The start of a line that names an exception, up to its message.
_NAME_LINE = re.compile(r"\n(?: +\| )?[\w.<>]+: ")


def as_json(letter: DeadLetter) -> dict[str, Any]:
    """Return a dead letter's JSON, with the keys that `dibs dead show --help` documents. Times are in UTC."""
    message = letter.message
    text = text_of(message.body)
    return {
        "id": message.id,
        "queue": message.queue,
        "task": message.task,
        "reason": letter.reason,
        "died": iso(letter.died, dt.UTC),
        "worker": letter.worker,
        "attempts": message.attempt,
        "crashes": message.crashes,
        "enqueued": iso(message.enqueued, dt.UTC),
        "priority": message.priority,
        "content_type": message.content_type,
        "tags": letter.tags,
        "headers": {} if message.is_private else user_headers(message.headers),
        "properties": message.properties,
        "error": letter.error,
        "body": text,
        "body_base64": base64.b64encode(message.body).decode() if text is None else None,
    }


def as_entry(letter: DeadLetter, now: float) -> str:
    """Return a dead letter's two lines for a list, truncated to the width of the terminal."""
    message = letter.message
    crashes = f", {count(message.crashes, 'crash', 'crashes')}" if message.crashes else ""
    head = f"{message.id}  {letter.reason or '-'}  {message.task or '-'}  {format_tags(letter.tags)}".rstrip()
    tail = (
        f"  {age(letter.died, now)}, {count(message.attempt, 'attempt', 'attempts')}{crashes}: {_gist(letter.error)}"
    )
    width = shutil.get_terminal_size().columns
    # The id is never truncated, so that it can be copied.
    return f"{visible(head).replace(chr(10), ' ')}\n{tail if len(tail) <= width else tail[: width - 1] + '…'}"


def as_page(letter: DeadLetter) -> str:
    """Return a dead letter's detail page. Times are in the local time zone."""
    values = as_json(letter)
    values |= {"died": iso(letter.died, None), "enqueued": iso(letter.message.enqueued, None)}
    lines = [f"{name + ':':14}{'-' if values[name] in {None, ''} else values[name]}" for name in _HEAD]
    if letter.tags:
        lines.append(f"{'tags:':14}{format_tags(letter.tags)}")
    for name in ("headers", "properties"):
        lines += [f"{name}:"] * bool(values[name])
        lines += header_lines(values[name])
    lines += ["", "error:", letter.error.rstrip() or "-", "", f"body, {len(letter.message.body)} bytes:"]
    lines.append(pretty(letter.message.body))
    return visible("\n".join(lines))


def _gist(error: str) -> str:
    """Return a one-line summary of the error."""
    return " ".join(visible(gist(error)).split()) or "-"


def summarize(causes: Iterable[Cause], queue: str) -> list[dict[str, Any]]:
    """Return one row per task, reason and exception type, with its count, its times and its newest error."""
    rows: dict[tuple[str | None, str, str], dict[str, Any]] = {}
    type_in = functools.lru_cache(1024)(lambda text: raised_in(text)[0])
    for task, reason, error, died in causes:
        exception = type_in(_without_message(error)) or type_in(error)
        row = rows.get((task, reason, exception))
        if row is None:
            row = rows[task, reason, exception] = {
                "queue": queue,
                "task": task,
                "reason": reason,
                "exception": exception or None,
                "count": 0,
                "oldest": None,
                "newest": None,
            }
        row["count"] += 1
        if died is not None and (row["oldest"] is None or died < row["oldest"]):
            row["oldest"] = died
        if (died or 0) >= (row["newest"] or 0):
            row["newest"], row["error"] = died, error
    return sorted((row | {"error": _gist(row["error"])} for row in rows.values()), key=lambda row: -row["count"])


def _without_message(error: str) -> str:
    """Cut the last message off a traceback. Most tracebacks differ only there, and parsing each one is slow."""
    found = _NAME_LINE.search(error, error.rfind('  File "') + 1)
    if found is None or error.find("\n\n", found.end()) >= 0:  # a chained exception may follow
        return error
    return error[: found.end()]


def as_row(row: dict[str, Any], now: float, room: int) -> dict[str, Any]:
    """Format a row of `summarize` for a table. The error is truncated to `room` characters."""
    error = row["error"] if len(row["error"]) <= room else row["error"][: room - 1] + "…"
    return {
        "queue": row["queue"],
        "task": row["task"],
        "reason": row["reason"] or "-",
        "count": row["count"],
        "newest": age(row["newest"], now),
        "error": error,
    }


def dated(row: dict[str, Any]) -> dict[str, Any]:
    """Format a row of `summarize` for JSON, with its times as text."""
    return row | {name: iso(row[name], dt.UTC) for name in ("oldest", "newest")}
