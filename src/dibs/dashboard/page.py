"""The definition of a page, and the query in its address."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgspec

from dibs.dashboard.source import DataSource
from dibs.errors import UsageError
from dibs.text.escaping import trimmed

#: The variables of a page's template.
Shown = dict[str, Any]


class Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The query parameters of a page. Each page has its own."""

    def but(self, **changes: Any) -> str:
        """Return the query string for a link, with some parameters changed."""
        fields = {**msgspec.to_builtins(self), **changes}
        given = {name: value for name, value in fields.items() if value not in (None, "", False)}
        return f"?{urlencode(given)}" if given else "?"


class PageSpec(NamedTuple):
    """One of the pages."""

    path: str
    title: str
    #: Its label in the navigation bar.
    short: str
    template: str
    query: type[Query]
    look: Callable[[DataSource, Any], Shown]


class BadQuery(UsageError):
    """An address has an invalid query."""


def read_name(typed: str) -> str:
    """Return a name without invisible characters around it. Plain spaces stay: they may belong to the name."""
    return typed if typed.isprintable() and not typed.isspace() else trimmed(typed)


def read_query(kind: type[Query], pairs: Iterable[tuple[str, str]]) -> Query:
    """Parse the query of an address. Empty form fields are ignored.

    Raises:
        BadQuery: it has a name or a value that this page does not know.
    """
    given: dict[str, str] = {}
    for name, typed in pairs:
        value = read_name(typed) if name in {"id", "name", "queue", "task"} else trimmed(typed)
        if not value.isprintable():
            raise BadQuery(f"The URL parameter {name!r:.40} contains a control character.")
        if value:
            given[name] = value
    try:
        return msgspec.convert(given, kind, strict=False)
    except msgspec.ValidationError as error:
        raise BadQuery(f"Invalid URL parameter: {error}.") from None
