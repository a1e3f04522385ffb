"""Frees waiting jobs from a limit that the code has removed, renamed or changed.

The gate marks a job whose limit no running worker declares. Only an executor can tell whether that limit is outdated,
because a task that `find_task` loads has a limit without declaring it. A limit that is still declared is outdated if
the job's task has left it, or has gained or lost `.by`. The job is then requeued, which holds the old key only for a
moment, so the jobs behind it follow at once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from dibs.model.keys import KEYS, Keys, read_keys, with_keys
from dibs.model.message import Message, now_ms

if TYPE_CHECKING:
    from dibs.functions.keys import KeyRule

#: A header that counts the replacements. Two versions of a task must not requeue each other's jobs forever.
_REPLACED, _MAX_REPLACED = "dibs-limit-replaced", 3


class OutdatedLimits:
    """Compares the limits of received jobs with the code. `rules` are those of the tasks at the executor's start."""

    def __init__(self, rules: Iterable[KeyRule | None]) -> None:
        self._declared = {rule.limit.name for rule in rules if rule is not None and rule.limit is not None}
        self._started = now_ms()

    def update(
        self, message: Message, rule: KeyRule | None, decoded: tuple[Sequence[Any], Mapping[str, Any]]
    ) -> Message | None:
        """Return a received job with its task's present limit or without any, or None if its limit stays."""
        if (keys := read_keys(message.headers)) is None or not self._is_outdated(keys, rule, message.enqueued):
            return None
        count = message.headers.get(_REPLACED, 0)
        if type(count) is not int or count >= _MAX_REPLACED:
            return None
        headers = {name: value for name, value in message.headers.items() if name != KEYS} | {_REPLACED: count + 1}
        freed = replace(message, headers=headers)
        if (rest := keys.without_limit()).is_gated:
            freed = with_keys(freed, rest)
        completed = None if rule is None else rule.complete(freed, decoded)
        if completed is None or (present := read_keys(completed.headers)) is None:
            return freed
        return with_keys(completed, replace(present, is_late=keys.is_late))  # the producer is not to blame

    def _is_outdated(self, keys: Keys, rule: KeyRule | None, enqueued: int | None) -> bool:
        # A later job may come from newer code than this executor has.
        is_older = keys.limit in self._declared and (enqueued or 0) <= self._started
        if rule is None or rule.limit is None or rule.limit.name != keys.limit:
            return keys.is_undeclared or is_older
        has_other_terms = rule.terms != keys.own_terms
        has_other_scope = (rule.select_by is not None) != bool(keys.by_label)
        return (keys.is_undeclared and has_other_terms) or (is_older and has_other_scope)
