"""Finds a key that a decoder has skipped, because the class of its reader lacks that field."""

from collections import deque
from itertools import repeat
from typing import Any

from dibs.model.codec import SCALARS
from dibs.model.serialization.records import OTHERS, Layout, layout_of
from dibs.values.columns import Column, flatten, group, is_uniform, take, values_in
from dibs.values.refusals import Unknown


def refuse_lost(given: Column, values: Column) -> None:
    """Raise `Unknown` if a value lacks a key of the JSON from which it was decoded."""
    if SCALARS.issuperset(map(type, given)):
        return
    kinds = list(zip(map(type, given), map(type, values), strict=True))
    if not is_uniform(kinds):
        for positions in group(kinds):
            refuse_lost(take(given, positions), take(values, positions))
        return
    source, kind = kinds[0]
    if (layout := layout_of(kind)) is not None and not issubclass(kind, tuple):
        _check_records(given, values, layout)
    elif source is dict and issubclass(kind, dict | frozendict):
        _check_dicts(given, values)
    elif (
        source is list and issubclass(kind, list | tuple | deque) and list(map(len, given)) == list(map(len, values))
    ):
        refuse_lost(flatten(given), flatten(values))
    elif source is list and issubclass(kind, set | frozenset) and len(set(map(type, items := flatten(values)))) == 1:
        refuse_lost(flat := flatten(given), items[:1] * len(flat))  # a set has another order, but its class is enough


def _check_dicts(given: Column, values: Column) -> None:
    if flatten(given) == flatten(values):
        refuse_lost(values_in(given), values_in(values))
        return
    for entries, value in zip(given, values, strict=True):
        if len(entries) > len(value):
            raise Unknown("its TypedDict lacks one of its keys", entries)
        is_converted = entries.keys() != value.keys()  # as for `dict[int, …]`, which keeps the order
        refuse_lost(
            list(entries.values()), list(value.values() if is_converted else map(value.get, entries))[: len(entries)]
        )


def _check_records(given: Column, records: Column, layout: Layout) -> None:
    if _reads_its_own_keys(layout):
        return
    if None in layout.places.values():
        refuse_lost(given, layout.read(records, "root"))
    elif type(given[0]) is list:
        if max(map(len, given)) > len(layout.places) + (layout.tag is not None):
            raise Unknown(f"{layout.kind.__name__} lacks one of its fields", given[0])
    elif type(given[0]) is dict:
        for key in set[Any]().union(*given):
            if key not in layout.by_key:
                others = layout.read(records, OTHERS)
                for entries, own in zip(given, others, strict=True):
                    if key in entries and key not in (own or ()):
                        raise Unknown(f"{layout.kind.__name__} has no field {key!r:.60}", entries)
            elif (name := layout.by_key[key]) is not None and name not in layout.guarded:
                parts = list(map(dict.get, given, repeat(key)))
                if not SCALARS.issuperset(map(type, parts)):
                    refuse_lost(parts, layout.read(records, name))


def _reads_its_own_keys(layout: Layout) -> bool:
    """A model's validator may rename a field, and its serializer may add a key."""
    hooks = getattr(layout.kind, "__pydantic_decorators__", None)
    validators = hooks.model_validators.values() if hooks else ()
    return OTHERS in layout.guarded or any(each.info.mode != "after" for each in validators)
