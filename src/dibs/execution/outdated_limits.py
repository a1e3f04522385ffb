"""Frees waiting jobs from a limit that the code has removed, renamed or changed.

The gate marks a job whose limit no running worker declares. Only an executor can tell whether that limit is outdated,
because a task that `find_task` loads has a limit without declaring it. The job is then requeued, which holds the old
key only for a moment, so the jobs behind it follow at once.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from dibs.model.keys import KEYS, read_keys, with_keys
from dibs.model.message import Message

if TYPE_CHECKING:
    from dibs.functions.keys import KeyRule

#: A header that counts the replacements. Two versions of a task must not requeue each other's jobs forever.
_REPLACED, _MAX_REPLACED = "dibs-limit-replaced", 3


def replace_outdated_limit(
    message: Message, rule: KeyRule | None, decoded: tuple[Sequence[Any], Mapping[str, Any]]
) -> Message | None:
    """Return a received job with its task's present limit or without any, or None if its limit stays."""
    if (keys := read_keys(message.headers)) is None or not keys.is_undeclared:
        return None
    if (
        rule is not None
        and rule.limit is not None
        and (rule.limit.name, rule.limit.running) == (keys.limit, keys.running)
    ):
        return None
    count = message.headers.get(_REPLACED, 0)
    if type(count) is not int or count >= _MAX_REPLACED:
        return None
    headers = {name: value for name, value in message.headers.items() if name != KEYS} | {_REPLACED: count + 1}
    freed = replace(message, headers=headers)
    if keys.unique:
        freed = with_keys(freed, replace(keys, limit="", by="", by_label="", running=1, is_undeclared=False))
    completed = None if rule is None else rule.complete(freed, decoded)
    if completed is None or (present := read_keys(completed.headers)) is None:
        return freed
    return with_keys(completed, replace(present, is_late=keys.is_late))  # the producer is not to blame
