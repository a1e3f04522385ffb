"""Keeps a job from waiting for a key that is free only after the job has ended. No I/O.

A fan-out refuses a child that needs a key which a job above it keeps. With other keys of the same limit or unique
task, the children of two jobs could each need the other job's key. Only the program knows whether its keys form a
tree, so it must write `covers_children=` for such children.

A deployment can still give such a key to a stored child. It may have moved the limit from the ancestor to the child,
so the children name the tasks that keep keys above them. If none of those still covers the limit in this worker's
code, the job gets its key, and the broker makes the ancestor free it. See `dibs.model.covering`.
"""

import zlib
from collections.abc import Callable, Mapping
from typing import Any

from dibs.model.covering import covered_keys, find_kept_above
from dibs.model.keys import Keys, read_keys
from dibs.model.message import Message
from dibs.outcome import Bury
lazy from dibs.functions.keys import KeyRule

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
    """Raise `Bury` if a new child needs a key that is kept above it, or may need one that another job keeps."""
    if error := find_deadlock(child, find_rule):
        raise Bury(error)
    keys, own = read_keys(child.headers) or Keys(), find_rule(child.task or "")
    # A key from another job's output is not in the message yet.
    limits = [each.limit for each in keys.limits] + [each.name for each in (own.limits if own else ())]
    is_unique = bool(keys.unique or (own and own.select_unique))
    if is_unique and f"{_UNIQUE} {child.task}" in _read_marks(child.headers) and not (own and own.unique_nests):
        name, place = "unique task", "its Unique"
    elif nested := [
        each for each in limits if not all(rule.limit_nests for rule in _keepers(each, child, find_rule))
    ]:
        name, place = f"limit {nested[0]!r}", "the limit"
    else:
        return
    raise Bury(
        f"A child of task {child.task} has the same {name} as a job that keeps its key for it. The children of two "
        f"such jobs could wait forever for each other's key. If they can, as in a crawler, give {place} "
        "covers_children=False. If they cannot, as in a tree of folders, give it covers_children=True."
    )


def find_deadlock(message: Message, find_rule: FindRule, stored: Message | None = None) -> str:
    """Return an error text if a job must not get its keys, or else "". Those of `stored` are freed already."""
    needed = find_kept_above(message.headers)
    if needed and stored is not None:
        needed = [key for key in needed if key not in find_kept_above(stored.headers)]
    if not needed:
        return ""
    keys = read_keys(message.headers) or Keys()
    kept = (
        each.limit for each in keys.limits if each.limit_key in needed and _keepers(each.limit, message, find_rule)
    )
    if keys.unique in needed and ((own := find_rule(message.task or "")) is None or own.unique_covers):
        name, place = "unique key", "its Unique"
    elif limit := next(kept, None):
        name, place = f"key of limit {limit!r}", "the limit"
    else:
        return ""
    return (
        f"A child of task {message.task} needs the same {name} as a job that keeps it until its children have ended, "
        f"so it would wait forever. Give the child another key, or give {place} covers_children=False."
    )


def _keepers(limit: str, child: Message, find_rule: FindRule) -> list[KeyRule]:
    """Return the limit's rule in each task above a job that still covers it, by the same parameters."""
    rules = ((mark, find_rule(mark.partition(" ")[2])) for mark in _read_marks(child.headers))
    covering = ((mark, rule.covering.get(limit)) for mark, rule in rules if rule is not None)
    return [rule for mark, rule in covering if rule is not None and _mark(rule, limit) == mark]


def _mark(rule: KeyRule, limit: str) -> str:
    return f"{zlib.crc32(ascii((limit, rule.names.by)).encode()):08x} {rule.task}"


def _read_marks(headers: Mapping[str, Any]) -> list[str]:
    marks = headers.get(_KEEPERS)
    return [mark for mark in marks if isinstance(mark, str)] if isinstance(marks, list) else []
