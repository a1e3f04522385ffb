"""The range of time in a page's address: `from` and `to`, as people type them."""

from __future__ import annotations

import msgspec

from dibs.dashboard.page import BadQuery, Query
from dibs.dashboard.zones import shown_zone
from dibs.errors import BadOption
from dibs.model.parsing.ranges import Range, read_range

#: The ranges that take one click, with their length in seconds.
PRESETS = {"1h": 3600, "6h": 21_600, "24h": 86_400, "7d": 604_800, "30d": 2_592_000}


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
