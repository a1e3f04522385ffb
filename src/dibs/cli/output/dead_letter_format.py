"""Formats dead letters as text and as JSON."""

import base64
import datetime as dt
from collections.abc import Iterable
from typing import Any

from dibs.cli.output.formatting import age, count, header_lines, iso, pretty, room_for, text_of
from dibs.model.error_groups import LetterGroup
from dibs.model.headers import user_headers
from dibs.model.tracebacks import gist, outer_gist
from dibs.operations.tag_search import format_tags
from dibs.outcome import DeadLetter
from dibs.text.escaping import visible

#: The first fields of a detail page, in order.
_HEAD = (
    "id", "queue", "task", "reason", "died", "worker", "attempts", "crashes", "enqueued", "priority", "content_type",
)  # fmt: skip
#: A summary shows the group's id if it has so many characters for that and the error.
_ROOM_FOR_GROUP = 40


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


def as_listed(letter: DeadLetter) -> dict[str, Any]:
    """Return a dead letter's JSON for a list, which has no data of a private job."""
    if not letter.message.is_private:
        return as_json(letter)
    return as_json(letter) | {"properties": {}, "error": "", "body": None, "body_base64": None}


def as_entry(letter: DeadLetter, now: float) -> str:
    """Return a dead letter's two lines for a list, truncated to the width of the terminal."""
    message = letter.message
    crashes = f", {count(message.crashes, 'crash', 'crashes')}" if message.crashes else ""
    head = f"{message.id}  {letter.reason or '-'}  {message.task or '-'}  {format_tags(letter.tags)}".rstrip()
    error = "private" if message.is_private else _one_line(gist(letter.error))
    tail = f"  {age(letter.died, now)}, {count(message.attempt, 'attempt', 'attempts')}{crashes}: {error}"
    width = room_for()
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


def _one_line(text: str) -> str:
    return " ".join(visible(text).split()) or "-"


def as_summary(groups: Iterable[LetterGroup], queue: str) -> list[dict[str, Any]]:
    """Return one row per group, the largest first, with its count, its times and its newest error."""
    return [
        {
            "group": group.kind.id,
            "queue": queue,
            "task": group.kind.task,
            "reason": group.kind.reason,
            "exception": group.kind.exception,
            "count": group.count,
            "oldest": group.oldest,
            "newest": group.newest,
            "error": group.error,
        }
        for group in sorted(groups, key=lambda group: -group.count)
    ]


def as_row(row: dict[str, Any], now: float, room: int) -> dict[str, Any]:
    """Format a row of `as_summary` for a table. The error and, if it fits, the group share `room` characters."""
    group = {"group": row["group"]} if room >= _ROOM_FOR_GROUP else {}
    room -= sum(len(each) + 2 for each in group.values())
    error = _one_line(gist(row["error"]))
    return {
        "queue": row["queue"],
        "task": row["task"],
        "reason": row["reason"] or "-",
        "count": row["count"],
        "newest": age(row["newest"], now),
        **group,
        "latest error": error if len(error) <= room else error[: room - 1] + "…",
    }


def dated(row: dict[str, Any]) -> dict[str, Any]:
    """Format a row of `as_summary` for JSON, with its times as text and its error as one line."""
    times = {name: iso(row[name], dt.UTC) for name in ("oldest", "newest")}
    return row | times | {"error": _one_line(outer_gist(row["error"]))}
