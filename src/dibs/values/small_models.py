"""A short cut for the most common value that needs a fix: a small model whose copy differs only in its set fields.

Columns do not pay for a few objects. Any other difference is left to `comparison.py`.
"""

import uuid
from typing import Any

from dibs.model.codec import ENCODER
from dibs.model.serialization.records import layout_of
from dibs.values.columns import is_identical
from dibs.values.restoring import Fix
from dibs.values.standard_types import TIMES

#: For these, `==` tells everything. It does not for 0.0 and -0.0, but JSON keeps both.
_SIMPLE = frozenset((str, int, float, bool, bytes, uuid.UUID, TIMES["date"]))
#: The most bytes of JSON for which this is faster.
MOST_BYTES = 1500


class _Unusual(Exception):
    """The copy may differ in more than its set fields."""


def find_unset(sent: Any, back: Any) -> Fix | None:
    """Return the fix for a model or a list of models, or None if the comparison is needed."""
    try:
        return _compare(sent, back)
    except _Unusual, KeyError:  # a model that was built without validation may lack a field
        return None


def _compare(sent: Any, back: Any) -> Fix:
    kind = type(sent)
    if kind is not type(back):
        raise _Unusual
    if kind is list and len(sent) == len(back):
        fixes = list(map(_compare, sent, back))
        if not any(fixes):
            return []
        if fixes.count(fixes[0]) == len(fixes) and fixes[0][0][0] == "unset":
            return [["items", fixes[0]]]
        return [["items", [["at", [position], fix] for position, fix in enumerate(fixes) if fix]]]
    if (layout := layout_of(kind)) is None or not layout.is_model:
        return _compare_leaf(sent, back)
    if sent.__pydantic_private__ or sent.__pydantic_extra__ or back.__pydantic_extra__:
        raise _Unusual
    fix: Fix = []
    own, copy = sent.__dict__, back.__dict__
    for name in layout.defaults:
        part, other = own[name], copy[name]
        is_same = part is other or (type(part) is type(other) and type(part) in _SIMPLE and part == other)
        if not is_same and (inner := _compare(part, other)):
            fix.append(["field", name, inner])
    given, read = sent.__pydantic_fields_set__, back.__pydantic_fields_set__
    if given != read:  # it stands last, so a fix that begins with it has no positions
        fix.append(["unset", sorted(read - given), sorted(given - read)])
    return fix


def _compare_leaf(sent: Any, back: Any) -> Fix:
    if type(sent) is TIMES["datetime"]:
        has_offset = sent.tzinfo is None or type(sent.tzinfo).__name__ in ("timezone", "TzInfo")
        is_same = has_offset and not sent.fold and sent == back and ENCODER.encode(sent) == ENCODER.encode(back)
    else:
        is_same = sent is back or is_identical(sent, back)
    if not is_same:
        raise _Unusual
    return []
