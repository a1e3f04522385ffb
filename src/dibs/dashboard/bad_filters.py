"""Shows the form of a page again, with the typed values and the reason why they were refused."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import get_args

import msgspec

from dibs.dashboard.filters import Filters
from dibs.dashboard.page import Query, Shown
from dibs.dashboard.pages.jobs import AGES
from dibs.dashboard.source import DataSource
from dibs.outcome import Reason

#: The pages that `filter_form.html` has a form for.
FILTERED = frozenset({"/", "/tasks", "/errors", "/jobs", "/dead"})


def read_typed(kind: type[Query], pairs: Iterable[tuple[str, str]]) -> Query:
    """Return the parameters of an invalid address that its form can hold."""
    kept: dict[str, str] = {}
    for name, typed in pairs:
        with suppress(msgspec.ValidationError):
            msgspec.convert({name: typed}, kind, strict=False)
            kept[name] = typed
    return msgspec.convert(kept, kind, strict=False)


def look(source: DataSource, query: Query, problem: str, *, is_refused: bool) -> Shown:
    """Return the variables of `bad_filter.html`. No typed value reaches the broker."""
    typed = msgspec.structs.asdict(query)
    return {
        "board": source.board(),
        "filters": Filters(typed.get("queue"), typed.get("task"), {}),
        "tasks": source.tasks(),
        "reasons": get_args(Reason),
        "ages": list(AGES),
        "default_range": None,
        "problem": problem,
        "is_refused": is_refused,
    }
