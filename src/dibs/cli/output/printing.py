"""Prints a command's answer: a line, a table or JSON."""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from dibs.text.escaping import visible


def tell(text: str) -> None:
    """Print and flush a line. A closed pipe is ignored, so that the command still finishes its work."""
    with suppress(BrokenPipeError):
        print(text, flush=True)


def print_note(text: str) -> None:
    """Write a remark to standard error, because scripts read the answer. An empty one is left out."""
    if text:
        sys.stdout.flush()
        print(f"dibs: {visible(text)}", file=sys.stderr)


def print_json(value: Any) -> None:
    """Print a value as JSON. It is ASCII, so it is UTF-8 in every code page, and has no terminal codes."""
    print(_to_json(value, indent=2 if sys.stdout.isatty() else None))


def print_json_list(values: Iterable[Any]) -> None:
    """Print a list as JSON, one value at a time, because it may not fit in memory."""
    separator = "["
    for value in values:
        print(separator, _to_json(value), sep="", end="")
        separator = ",\n"
    print("[]" if separator == "[" else "]")


def _to_json(value: Any, indent: int | None = None) -> str:
    try:
        return json.dumps(value, indent=indent, default=str, allow_nan=False)
    except ValueError:  # a header from another AMQP client can be NaN or infinite, which JSON lacks
        finite = json.loads(json.dumps(value, default=str), parse_constant=lambda _: None)
        return json.dumps(finite, indent=indent)


def print_table(rows: Sequence[Mapping[str, Any]], empty: str) -> None:
    """Print rows as a table, or `empty` if there are no rows."""
    for line in table(rows, empty):
        print(line)


def table(rows: Sequence[Mapping[str, Any]], empty: str) -> list[str]:
    """Return the lines of a table, or `empty` if there are no rows. Numbers are right-aligned."""
    if not rows:
        return [empty]
    names = list(rows[0])
    cells = [
        ["-" if row[name] is None else " ".join(visible(str(row[name])).split()) for name in names] for row in rows
    ]
    widths = [max(map(len, column)) for column in zip(names, *cells, strict=True)]
    is_number = [all(isinstance(row[name], int | None) for row in rows) for name in names]
    lines = []
    for line in [names, *cells]:
        padded = [
            cell.rjust(width) if right else cell.ljust(width)
            for cell, width, right in zip(line, widths, is_number, strict=True)
        ]
        lines.append("  ".join(padded).rstrip())
    return lines
