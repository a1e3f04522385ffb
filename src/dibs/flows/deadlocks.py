"""Keeps a job from waiting for a key that is free only after the job has ended. No I/O.

A fan-out refuses a child with a limit or a unique task that a job above it keeps, whatever the key. With other keys,
the children of two jobs could each need the other job's key.

A deployment can still give such a key to a stored child. It may have moved the limit from the ancestor to the child,
so the children name the tasks that keep keys above them. If none of those still covers the limit in this worker's
code, the job gets its key, and the broker makes the ancestor free it. See `dibs.model.covering`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from dibs.model.covering import covered_keys, find_kept_above
from dibs.model.keys import Keys, read_keys
from dibs.model.message import Message
from dibs.outcome import Bury

if TYPE_CHECKING:
    from dibs.functions.keys import KeyRule

#: Returns the rule of the task with this name. None if it has no keys, or if the worker lacks it.
FindRule = Callable[[str], "KeyRule | None"]
#: A list with a mark for each key that is kept above a job: a word, a space, and the name of the task that keeps it.
_KEEPERS = "dibs-ancestor-tasks"
#: That word for a unique key. For a limit, see `_mark`.
_UNIQUE = "unique"


def keepers_below(pending: Message, rule: KeyRule | None) -> dict[str, list[str]]:
    """Return the header for the children of a job that has fanned out, if it or an ancestor keeps a key."""
    marks, keys = _read_marks(pending.headers), covered_keys(pending.headers) or Keys()
    if keys.unique:
        marks.append(f"{_UNIQUE} {pending.task}")
    if rule is not None:
        marks += [_mark(rule.covering[each.limit], each.limit) for each in keys.limits]
    return {_KEEPERS: list(dict.fromkeys(marks))} if marks else {}


def refuse_child(child: Message, find_rule: FindRule) -> None:
    """Raise `Bury` if a new child has a limit or a unique task that is kept above it."""
    keys, rule = read_keys(child.headers) or Keys(), find_rule(child.task or "")
    # A key from another job's output is not in the message yet.
    limits = [each.limit for each in keys.limits] + [each.name for each in (rule.limits if rule else ())]
    is_unique = bool(keys.unique or (rule and rule.select_unique))
    is_kept = is_unique and f"{_UNIQUE} {child.task}" in _read_marks(child.headers)
    if error := _explain(child, limits, find_rule, has_unique=is_kept):
        raise Bury(error)


def find_deadlock(message: Message, find_rule: FindRule, stored: Message) -> str:
    """Return an error text if a job must not get its new keys, or else "". Those of `stored` are freed already."""
    if not (needed := set(find_kept_above(message.headers)).difference(find_kept_above(stored.headers))):
        return ""
    keys = read_keys(message.headers) or Keys()
    limits = (each.limit for each in keys.limits if each.limit_key in needed)
    return _explain(message, limits, find_rule, has_unique=keys.unique in needed)


def _explain(child: Message, limits: Iterable[str], find_rule: FindRule, *, has_unique: bool) -> str:
    """Return an error text if the present code keeps the child's unique key or one of these limits above it."""
    marks = _read_marks(child.headers)
    if has_unique and ((own := find_rule(child.task or "")) is None or own.unique_covers):
        name, fix = "unique task", "Give the task unique=Unique(..., covers_children=False)"
    elif limit := next((each for each in limits if any(_is_kept(each, mark, find_rule) for mark in marks)), None):
        name, fix = f"limit {limit!r}", "Give the limit covers_children=False"
    else:
        return ""
    return (
        f"A child of task {child.task} has the same {name} as a job that waits for it. {fix}. Otherwise that job "
        "keeps its key until its children have ended, and they could wait forever."
    )


def _is_kept(limit: str, mark: str, find_rule: FindRule) -> bool:
    """Tell whether the marked task still covers this limit, by the same parameters."""
    rule = find_rule(mark.partition(" ")[2])
    return rule is not None and limit in rule.covering and _mark(rule.covering[limit], limit) == mark


def _mark(rule: KeyRule, limit: str) -> str:
    return f"{zlib.crc32(ascii((limit, rule.names.by)).encode()):08x} {rule.task}"


def _read_marks(headers: Mapping[str, Any]) -> list[str]:
    marks = headers.get(_KEEPERS)
    return [mark for mark in marks if isinstance(mark, str)] if isinstance(marks, list) else []
