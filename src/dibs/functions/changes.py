"""Finds values that will arrive changed: where an annotation names no type, a task gets plain JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from msgspec import inspect as shapes

from dibs.model import codec
from dibs.model.textual import OneOf

_SEQUENCES = (list, tuple, set, frozenset)
_RECORDS = (shapes.StructType, shapes.DataclassType, shapes.TypedDictType, shapes.NamedTupleType)


def loose_shape(hint: Any) -> shapes.Type | None:
    """Return the shape of an annotation that leaves a type open somewhere; None for a precise annotation."""
    try:
        root = shapes.type_info(hint)
    except Exception:  # noqa: BLE001 -- the decoder accepted the annotation, so the task works without the warning
        return None
    pending, seen = [root], set[int]()
    while pending:
        shape = pending.pop()
        if _is_open(shape):
            return root
        if id(shape) not in seen:  # a type may contain itself
            seen.add(id(shape))
            pending += _inner_shapes(shape)
    return None


def find_change(value: Any, root: shapes.Type) -> str | None:
    """Describe one part of an encodable value that will arrive as another type. Never shows the value."""
    pending: list[tuple[Any, shapes.Type]] = [(value, root)]
    while pending:
        value, shape = pending.pop()
        change = None
        if _is_open(shape):
            change = codec.find_non_json([value])
        elif isinstance(shape, shapes.DictType) and isinstance(value, dict):
            change = codec.find_non_json([dict.fromkeys(value)]) if _is_open(shape.key_type) else None
            if _is_open(shape.value_type):
                change = change or codec.find_non_json([*value.values()])
            else:
                pending += [(item, shape.value_type) for item in value.values()]
        elif type(value) not in codec.SCALARS:
            pending += _inner_values(value, shape)
        if change:
            return _describe(*change)
    return None


def _describe(value: Any, role: str) -> str:
    arriving = type(codec.decode(codec.ENCODER.encode(value))) if role == "value" else str
    return f"a {role} of type {type(value).__name__} will arrive as {arriving.__name__}"


def _is_open(shape: shapes.Type) -> bool:
    if isinstance(shape, shapes.CustomType):
        kind: Any = shape.cls
        return kind is object or (OneOf in getattr(kind, "__mro__", ()) and str in kind.members)
    return isinstance(shape, shapes.AnyType)


def _inner_shapes(shape: shapes.Type) -> Iterator[shapes.Type]:
    if isinstance(shape, _RECORDS):
        yield from (field.type for field in shape.fields)
    for part in msgspec.structs.astuple(shape):
        yield from (each for each in (part if isinstance(part, tuple) else (part,)) if isinstance(each, shapes.Type))


def _inner_values(value: Any, shape: shapes.Type) -> Iterable[tuple[Any, shapes.Type]]:
    """Pair the parts of a value with their shapes. A member of a union that the value does not fit has none."""
    if isinstance(shape, (shapes.UnionType, shapes.Metadata)):
        return [(value, inner) for inner in _inner_shapes(shape)]
    if isinstance(shape, shapes.CollectionType) and isinstance(value, _SEQUENCES):
        return [(item, shape.item_type) for item in value]
    if isinstance(shape, (shapes.TupleType, shapes.NamedTupleType)) and isinstance(value, _SEQUENCES):
        return zip(value, _inner_shapes(shape), strict=False)
    if isinstance(shape, _RECORDS) and isinstance(value, dict):
        return [(value.get(field.encode_name), field.type) for field in shape.fields]
    if isinstance(shape, _RECORDS) and getattr(shape.cls, "__origin__", shape.cls) in type(value).__mro__:
        return [(getattr(value, field.name, None), field.type) for field in shape.fields]
    return ()
