"""Tells whether the present code has a job that needs a key which one of its ancestors keeps. No I/O.

The keys alone cannot say so: a deployment may have moved the limit from the ancestor to the job. So the children of
a fan-out also name the tasks that keep a limit above them. If none of those still covers it in this worker's code,
the job gets its key, and the broker makes the ancestor free it. See `dibs.model.covering`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from dibs.model.covering import covered_keys, find_kept_above
from dibs.model.keys import Keys, read_keys
from dibs.model.message import Message

if TYPE_CHECKING:
    from dibs.functions.keys import KeyRule

#: Returns the rule of the task with this name. None if it has no keys, or if the worker lacks it.
FindRule = Callable[[str], "KeyRule | None"]
#: A list with a `_mark` for each task above a job that keeps a limit. Version 0.4.0 neither writes nor passes it on.
_KEEPERS = "dibs-ancestor-tasks"


def keepers_below(pending: Message, rule: KeyRule | None) -> dict[str, list[str]]:
    """Return the header for the children of a job that has fanned out, if it or an ancestor keeps a limit."""
    marks = _read_marks(pending.headers)
    if rule is not None and (keys := covered_keys(pending.headers)) is not None and keys.limit:
        marks.append(_mark(rule, keys.limit))
    return {_KEEPERS: list(dict.fromkeys(marks))} if marks else {}


def find_deadlock(message: Message, find_rule: FindRule, stored: Message | None = None) -> str:
    """Return an error text if a job must not get its keys, or else "". Those of `stored` are freed already."""
    needed = find_kept_above(message.headers)
    if needed and stored is not None:
        needed = [key for key in needed if key not in find_kept_above(stored.headers)]
    if not needed:
        return ""
    keys = read_keys(message.headers) or Keys()
    marks = _read_marks(message.headers)
    limits = (each.limit for each in keys.limits if each.limit_key in needed)
    kept = (limit for limit in limits if any(_is_kept(limit, mark, find_rule) for mark in marks))
    if keys.unique in needed and (own := find_rule(message.task or "")) is not None and own.unique_covers:
        name = "unique key"
    elif limit := next(kept, None):
        name = f"key of limit {limit!r}"
    else:
        return ""
    return (
        f"A child of task {message.task} needs the same {name} as a job that waits for it. That job keeps "
        "the key because of covers_children=True, so the child could wait forever. Give the child another "
        "key, or set covers_children=False."
    )


def _is_kept(limit: str, mark: str, find_rule: FindRule) -> bool:
    """Tell whether the marked task still covers this limit, by the same parameters."""
    rule = find_rule(mark.partition(" ")[2])
    if rule is None or rule.limit is None or not rule.limit_covers:
        return False
    return rule.limit.name == limit and _mark(rule, limit) == mark


def _mark(rule: KeyRule, limit: str) -> str:
    return f"{zlib.crc32(ascii((limit, rule.names.by)).encode()):08x} {rule.task}"


def _read_marks(headers: Mapping[str, Any]) -> list[str]:
    marks = headers.get(_KEEPERS)
    return [mark for mark in marks if isinstance(mark, str)] if isinstance(marks, list) else []
