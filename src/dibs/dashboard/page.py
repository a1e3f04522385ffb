"""The definition of a page, and the query in its address, which may have a range of time: `from` and `to`."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple
from urllib.parse import urlencode

import msgspec

from dibs.dashboard.source import DataSource
from dibs.dashboard.zones import shown_zone
from dibs.errors import BadOption, UsageError
from dibs.model.parsing.ranges import Range, read_range
from dibs.text.escaping import trimmed

#: The variables of a page's template.
Shown = dict[str, Any]
#: The ranges that take one click, with their length in seconds.
PRESETS = {"1h": 3600, "6h": 21_600, "24h": 86_400, "7d": 604_800, "30d": 2_592_000}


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
    read: Callable[[DataSource, Any], Shown]


class BadQuery(UsageError):
    """An address has an invalid query."""


def read_name(typed: str) -> str:
    """Return a name without invisible characters around it. Ordinary spaces stay: they may belong to the name."""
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
    if "state" in given and "status" in kind.__struct_fields__:
        raise BadQuery("Unknown URL parameter 'state'. Instead of state=, use status=.")
    try:
        return msgspec.convert(given, kind, strict=False)
    except msgspec.ValidationError as error:
        raise BadQuery(f"Invalid URL parameter: {error}.") from None


class BadRange(BadQuery):
    """A typed range is invalid. The page shows the form again, with the reason."""


class RangeQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The address of a page that has a range."""

    start: str | None = msgspec.field(default=None, name="from")
    end: str | None = msgspec.field(default=None, name="to")

    def read(self, now: int, default: str | None = None) -> Range:
        """Return the range in the page's zone. Without a start, it is as long as the preset `default`.

        Raises:
            BadRange: a time is invalid or ambiguous, or the range is empty.
        """
        try:
            return read_range(self.start, self.end, now=now, zone=shown_zone(), default=PRESETS.get(default or ""))
        except BadOption as error:
            raise BadRange(str(error)) from None

    def between(self, start: str | None = None, end: str | None = None) -> str:
        """Return the query for a link to the same page with another range."""
        return self.but(**{"from": start, "to": end, "after": None, "page": None})

    def others(self) -> dict[str, object]:
        """Return the parameters that a form must keep when it changes only the range."""
        given = msgspec.to_builtins(self)
        return {name: value for name, value in given.items() if name not in {"from", "to", "after", "page"}}

    def carry(self, default: str | None, *, task: str | None) -> str:
        """Return the query for a link to a task on another page, with this range. `default` stands for no range."""
        return RangeQuery(self.start or (None if self.end else default), self.end).but(task=task)
