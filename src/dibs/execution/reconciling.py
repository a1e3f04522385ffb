"""Gives a stored job the keys and tags that its task derives today. No I/O and no clock.

The pass over waiting jobs (see `dibs.brokers.reconciling`) and the check of a delivered job share `revise`. A
pending job gets only tags: its keys follow after its release, and one that has fanned out counts as running.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from dibs.errors import BadArguments
from dibs.header import name_of
from dibs.model.headers import FLOW, MAX_TAGS, NO_DEBOUNCE, OWN_TAGS, SCHEDULE, TAGS, TAGS_OFF
from dibs.model.keys import Keys, read_keys, replace_keys
from dibs.model.message import Message
from dibs.task import AnyTask
lazy from dibs.model.flows import known_arguments
lazy from dibs.schedules.task_catalog import DerivedOptions

_Arguments = tuple[Sequence[Any], Mapping[str, Any]]
#: A header that counts the deliveries that replaced keys. Two versions must not requeue each other's jobs forever.
_REPLACED, _MAX_REPLACED = "dibs-limit-replaced", 3
_NO_KEYS = Keys()


def revise(message: Message, task: AnyTask, decoded: _Arguments) -> Message:
    """Return the job as its task would enqueue it now. What the call set with `using` stays.

    Raises:
        BadArguments: an argument cannot be part of a key, or the cost is invalid.
    """
    stored = read_keys(message.headers) or _NO_KEYS
    present = (task._key_rule or task._make_key_rule()).revise(message, stored, decoded)  # noqa: SLF001
    present = task._key_headers.apply(present, message.headers)  # noqa: SLF001
    if present.debounce and not stored.unique:
        present = _mark_late(present, message)
    if present != stored:
        message = replace_keys(replace(message, due=_shorten_debounce(message, stored, present)), present)
    return _add_tags(message, task, decoded)


def revise_pending(message: Message, task: AnyTask) -> Message:
    """Return a job that waits for other jobs with the tags of those arguments that have no placeholder."""
    call = known_arguments(message)
    args, kwargs = task.signature.by_name(call.args, call.kwargs, call.names or [])
    decoded = list(map(_decode, args)), {name: _decode(value) for name, value in kwargs.items()}
    revised = _add_tags(message, task, decoded)
    if revised.tags == message.tags:
        return message
    return replace(message, headers=message.headers | {TAGS: revised.headers[TAGS]})


def _decode(argument: msgspec.Raw) -> Any:
    """An unknown argument counts as None, which gives no tag."""
    return msgspec.json.decode(argument) if argument else None


def revise_delivered(
    message: Message, task: AnyTask, decoded: _Arguments, newer: DerivedOptions | None
) -> tuple[Message, bool]:
    """Return a delivered job with its present keys and tags, and whether it must be requeued for them.

    `newer` has the options of another worker if its declaration counts. The job then only gets the missing keys that
    both workers want.
    """
    rule, stored = task._key_rule, read_keys(message.headers) or _NO_KEYS  # noqa: SLF001
    if rule is None:
        has_right_keys = stored is _NO_KEYS
    else:
        has_right_keys = rule.matches(stored) and rule.has_same_costs(message, decoded, stored)
    if has_right_keys and (not stored.unique or task._key_headers.apply(stored, message.headers) == stored):  # noqa: SLF001
        if not _lacks_tags(message, task):
            return message, False
        revised = _add_tags(message, task, decoded)
        return revised, _must_store_tags(message, revised)
    revised = revise(message, task, decoded)
    present = read_keys(revised.headers) or _NO_KEYS
    count = message.headers.get(_REPLACED, 0)
    if newer is not None or type(count) is not int or count >= _MAX_REPLACED:
        present = _add_missing(stored, present, newer)
    changed = [
        before for before, after in zip(_waits_for(stored), _waits_for(present), strict=True) if before != after
    ]
    if any(changed) or any(map(_is_miscounted, stored.limits, present.limits)):
        revised = replace(revised, headers={**revised.headers, _REPLACED: count + 1})
    elif changed:
        present = _mark_late(present, message)
    else:  # it holds the right keys, and a requeue would use another start of its rate
        return replace_keys(revised, present), _must_store_tags(message, revised)
    return replace_keys(revised, replace(present, is_undeclared=False)), True


def _is_miscounted(stored: Keys, present: Keys) -> bool:
    """Tell whether a start has paid too little for one limit, or was allowed by outdated terms."""
    return present.cost > stored.cost or (stored.is_undeclared and stored.own_terms != present.own_terms)


def _mark_late(keys: Keys, message: Message) -> Keys:
    return replace(keys, is_late=SCHEDULE not in message.headers and FLOW not in message.headers)


def _lacks_tags(message: Message, task: AnyTask) -> bool:
    """Tell whether the producer may not have known one of the task's tags, or did not have its value."""
    if task._select_tags is None:  # noqa: SLF001
        return False
    tags = message.headers.get(TAGS)
    if not isinstance(tags, dict) or OWN_TAGS in message.headers:
        return True
    return not tags.keys() >= set(map(name_of, task._selections[0]))  # noqa: SLF001


def _waits_for(keys: Keys) -> tuple[str, tuple[str, ...], str]:
    return keys.unique, keys.limit_keys, keys.fair


def _shorten_debounce(message: Message, stored: Keys, present: Keys) -> int | None:
    """Return when the job is due. The delay of its first call and the time of a retry stay."""
    is_debouncing = stored.first_call and NO_DEBOUNCE not in message.headers
    if message.due is None or not is_debouncing or message.attempt > 1 or message.crashes:
        return message.due
    due = max(message.due - stored.debounce, stored.first_call) + present.debounce
    if present.debounce:
        due = min(due, stored.first_call + present.max_wait)
    return min(due, message.due)


def _add_missing(stored: Keys, present: Keys, newer: DerivedOptions | None) -> Keys:
    keys = stored
    if not stored.unique and (newer is None or newer.unique):
        keys = keys.with_unique_of(present)
    if not stored.limit and (newer is None or newer.limit):
        keys = replace(keys.with_limit_of(present), more=present.more)
    if not stored.fair and (newer is None or newer.fair):
        keys = replace(keys, fair=present.fair, fair_label=present.fair_label)
    return keys


def _add_tags(message: Message, task: AnyTask, decoded: _Arguments) -> Message:
    """Add the tags that the job lacks. None is removed, because a job does not record which ones its call set."""
    if task._select_tags is None:  # noqa: SLF001
        return message
    try:
        derived = task._tagged(message, *decoded).tags  # noqa: SLF001
    except BadArguments:  # a tag over the limit must not stop a job that was accepted
        return message
    headers = dict(message.headers)
    lists = (headers.pop(OWN_TAGS, None), headers.get(TAGS_OFF))
    own = [name for names in lists if isinstance(names, list) for name in names]
    tags = {name: text for name, text in derived.items() if name not in own} | message.tags
    if len(tags.keys() - {FLOW}) > MAX_TAGS or (tags == message.tags and OWN_TAGS not in message.headers):
        return message
    return replace(message, headers=headers | {TAGS: tags})


def _must_store_tags(delivered: Message, revised: Message) -> bool:
    """Tell whether the job has got tags that are worth a requeue, during which it might expire."""
    if revised.tags == delivered.tags:
        return False
    is_from_outputs = FLOW in delivered.headers and OWN_TAGS in delivered.headers
    return is_from_outputs or (not delivered.is_private and delivered.expires is None)
