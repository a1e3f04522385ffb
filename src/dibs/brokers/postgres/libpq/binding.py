"""Turns a shared statement and its parameters into what the server takes. It translates no SQL.

    SELECT id FROM dibs_jobs WHERE queue = :queue AND seq IN (SELECT value FROM json_each(:seqs))
    SELECT id FROM "dibs".dibs_jobs WHERE queue = $1 AND seq = ANY($2)

An integer has the type that it would have as a literal, and the server infers the types of other parameters. Names
have their schema, so no statement needs a `search_path`.
"""

import functools
import json
import operator
import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

_TEXT, _BINARY = 0, 1
#: The server's numbers of types.
_INFERRED, _BYTEA, _BIGINT, _INTEGER = 0, 17, 20, 23
_INTEGERS = range(-(2**31), 2**31)
_is_given = functools.partial(operator.is_not, None)

#: The values of a statement's parameters, their types and their formats.
Values = tuple[list[bytes | None], list[int], list[int]]

_QUOTED = r"""--[^\n]*|'[^']*'|"[^"]*\""""
_NAMES = re.compile(
    rf"""'(?P<relation>dibs_\w+)'(?=::reg)|{_QUOTED}|(?P<body>\$\$)"""
    r"|(?<!INDEX )(?<!CONSTRAINT )(?<![\w.])(?P<name>dibs_\w+)"
)
_PARAMETER = r"\?\d*|(?<![:\w]):[a-z_]\w*"
_PARAMETERS = re.compile(
    rf"{_QUOTED}|(?P<negated>\bNOT\s+)?\bIN\s+\(\s*SELECT\s+value\s+FROM\s+json_each\((?P<list>{_PARAMETER})\)\s*\)"
    rf"|(?P<single>{_PARAMETER})"
)


class ByColumns(str):
    """A replacement for a statement of `executemany`. It runs once, with an array for each parameter."""

    __slots__ = ()


class Bound(NamedTuple):
    """A statement for the server."""

    text: bytes
    #: For each `$n`, the index or name of its value, and whether that is a JSON list.
    sources: tuple[tuple[int | str, bool], ...]
    #: See `ByColumns`.
    takes_columns: bool

    def encode(self, parameters: Sequence[Any] | Mapping[str, Any]) -> Values:
        """Return the parameters for libpq. Unused ones are ignored."""
        values: list[bytes | None] = []
        types, formats = [_INFERRED] * len(self.sources), [_TEXT] * len(self.sources)
        for source, is_list in self.sources:
            value = parameters[source]  # type: ignore[index]
            if type(value) is int:
                types[len(values)] = _INTEGER if value in _INTEGERS else _BIGINT
                values.append(b"%d" % value)
            elif value is None:
                values.append(None)
            elif is_list:
                values.append(_json_array(value))
            elif isinstance(value, str):
                values.append(storable(value))
            elif isinstance(value, int):
                values.append(b"%d" % value)
            elif isinstance(value, float):
                values.append(b"%d" % value if value.is_integer() else b"%a" % value)
            elif isinstance(value, (list, tuple)):
                data, formats[len(values)] = _array(value)
                values.append(data)
            else:
                formats[len(values)] = _BINARY
                values.append(bytes(memoryview(value)) if type(value) is not bytes else value)
        return values, types, formats


def quote(name: str) -> str:
    """Return a name as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Return a text as an SQL string, whatever `standard_conforming_strings` is."""
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def literal_array(names: Iterable[str]) -> str:
    """Return names that need no quotes as an SQL array."""
    return f"'{{{', '.join(names)}}}'::text[]"


def dollar_quote(text: str) -> str:
    """Return a mark that can enclose this text."""
    mark = "$$"
    while mark in text:
        mark = f"$x{mark[1:]}"
    return mark


def qualify(statement: str, schema: str) -> str:
    """Put the schema before each name that begins with `dibs_`, also in the bodies of functions."""
    quoted, body = quote(schema), dollar_quote(schema)

    def replace(found: re.Match[str]) -> str:
        if name := found["relation"]:
            return literal(f"{quoted}.{name}")
        return f"{quoted}.{found['name']}" if found["name"] else body if found["body"] else found[0]

    return _NAMES.sub(replace, statement)


def bind(statement: str, schema: str) -> Bound:
    """Number the parameters `?`, `?N` and `:name` as SQLite does, and qualify the names."""
    numbers: dict[tuple[int | str, bool], int] = {}
    highest = 0

    def replace(found: re.Match[str]) -> str:
        nonlocal highest
        if not (parameter := found["list"] or found["single"]):
            return found[0]
        source: int | str = parameter[1:]
        if parameter[0] == "?":
            source = int(source or highest + 1) - 1
            highest = max(highest, source + 1)
        number = numbers.setdefault((source, bool(found["list"])), len(numbers) + 1)
        return f"${number}" if found["single"] else f"<> ALL(${number})" if found["negated"] else f"= ANY(${number})"

    text = qualify(_PARAMETERS.sub(replace, statement), schema).encode()
    return Bound(text, tuple(numbers), isinstance(statement, ByColumns))


def storable(value: str) -> bytes:
    """Return a text in UTF-8. Escape NUL and lone surrogates, which the server refuses."""
    return value.encode("utf-8", "backslashreplace").replace(b"\0", b"\\x00")


def _json_array(text: str) -> bytes:
    if "\\" in text:
        return _array(json.loads(text))[0]
    return b"{%b}" % storable(text)[1:-1]


def _array(values: Sequence[Any]) -> tuple[bytes, int]:
    first = next(filter(_is_given, values), None)
    if isinstance(first, str):
        with suppress(UnicodeEncodeError):
            text = msgspec.json.encode(values)
            if b"\\" not in text:  # without escapes, JSON differs only in its brackets
                return b"{%b}" % text[1:-1], _TEXT
        items = (
            b"NULL" if value is None else b'"%b"' % storable(value).replace(b"\\", b"\\\\").replace(b'"', b'\\"')
            for value in values
        )
        return b"{%b}" % b",".join(items), _TEXT
    if isinstance(first, bytes | bytearray | memoryview):
        parts = [struct.pack("!5i", 1, None in values, _BYTEA, len(values), 1)]
        for value in values:
            parts += (b"\xff\xff\xff\xff",) if value is None else (len(value).to_bytes(4), value)
        return b"".join(parts), _BINARY
    numbers = msgspec.json.encode(values).replace(b"true", b"1").replace(b"false", b"0")
    return b"{%b}" % numbers[1:-1], _TEXT
