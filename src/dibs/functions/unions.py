"""Finds the classes that an annotation allows at one place in a value, also in the parts that pydantic restores.

pydantic takes the first of a union's members that fit equally well. dibs never changes that choice, because another
program may send the same JSON for that member. It only reports a value that belongs to another member.
"""

import functools
import typing
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from types import NoneType, UnionType
from typing import Any

import msgspec

from dibs.functions.annotation_parts import WRAPPERS, parts_of
from dibs.model import codec
from dibs.model.serialization.pydantic_values import TAG_MEMBERS, adapter_of_class
from dibs.model.serialization.value_paths import Path, field_names, format_path


def classes_at(hint: Any, value: Any, path: Path) -> set[Any]:
    """Return the classes, other than that of None, which are allowed at a path in a value. It may raise anything."""
    members = _members([hint])
    for kind, step in path:
        members = _members(_inner(member, value, kind, step) for member in members)
        if kind == "field":
            value = getattr(value, step)
        elif kind == "key":
            value = (getattr(value, "__pydantic_extra__", None) or value)[step]
        elif kind == "index":
            value = (value if isinstance(value, list | tuple) else list(value))[step]
    return {dict if hasattr(kind, "__required_keys__") else kind for kind in map(_class_of, members)}  # a TypedDict


def _class_of(member: Any) -> Any:
    return typing.get_origin(member) or member


def _members(hints: Iterable[Any]) -> list[Any]:
    pending, members = list(hints), []
    for hint in pending:
        origin = _class_of(hint)
        if origin in (typing.Union, UnionType):
            pending += typing.get_args(hint)
        elif origin is typing.Annotated:
            pending.append(hint.__origin__)
        elif type(origin).__name__ in WRAPPERS:
            pending.append(_fill(getattr(origin, WRAPPERS[type(origin).__name__]), hint))
        elif hint not in (None, NoneType):
            members.append(Any if hint is object else hint)
    return members


def _inner(member: Any, value: Any, kind: str, step: Any) -> Any:
    """Return the annotation of a part of a value, or None. The kind "keys" stands for the keys of a dict."""
    origin, parts = _class_of(member), typing.get_args(member)
    if member is Any or not isinstance(origin, type):
        return Any if member is Any else None
    if fields := _field_hints(origin):
        if not isinstance(value, dict if issubclass(origin, dict) else origin):
            return None
        return _fill([*fields.values()][step] if kind == "index" else fields.get(step), member)
    if kind == "field" or issubclass(origin, str | bytes) or not issubclass(origin, Iterable):
        return None
    if issubclass(origin, Mapping) == (kind == "index"):
        return None
    place = step if origin is tuple and ... not in parts else int(kind == "key")
    return next(iter(parts[place:]), None) if parts else Any


def _fill(hint: Any, generic: Any) -> Any:
    """Replace the type variables in an annotation with the arguments of a generic class or alias."""
    declared: Any = getattr(_class_of(generic), "__parameters__", ())
    given = dict(zip(declared, typing.get_args(generic), strict=False))
    if isinstance(hint, typing.TypeVar):
        return given.get(hint)
    variables = getattr(hint, "__parameters__", ())
    return hint[tuple(given.get(each, Any) for each in variables)] if given and variables else hint


@functools.lru_cache(256)
def _field_hints(kind: Any) -> dict[str, Any]:
    if hasattr(kind, "model_fields"):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    return typing.get_type_hints(kind) if field_names(kind) or issubclass(kind, dict | tuple) else {}


def has_choice(hint: Any) -> bool:
    """Tell whether an annotation has a union, outside of its models, with several members other than None."""
    return any(_class_of(part) in (typing.Union, UnionType) and len(_members([part])) > 1 for part in parts_of(hint))


def describe_rival(name: str, hint: Any, restored: Any, data: bytes, *, counts_ties: bool) -> str | None:
    """Describe a part of `data` that another member of its union would have written.

    This is for JSON whose original value is unknown. In a tie, the member that was chosen would have written it too.
    """
    with suppress(Exception):  # a class of the user's may raise anything
        for path, value, written, rival in _other_members(hint, restored, data):
            if not counts_ties and _has_every_field(value, written):
                continue
            is_rival = isinstance(rival, type) and field_names(rival) is not None
            if is_rival and _writes(rival, written) and (counts_ties or not _writes(type(value), written)):
                return (
                    f"at {format_path(name, path, hides_keys=True)}, JSON that may be from a value of type "
                    f"{rival.__name__} arrives as {type(value).__name__}. {TAG_MEMBERS}."
                )
    return None


def _other_members(hint: Any, restored: Any, data: bytes) -> Iterator[tuple[Path, Any, Any, Any]]:
    """Yield each part of a value with its path and JSON, once for each other class that is allowed there."""
    pending: list[tuple[Path, Any, Any, list[Any]]] = [((), restored, codec.decode(data), _members([hint]))]
    for path, value, written, members in pending:
        if len(members) > 1:
            yield from ((path, value, written, kind) for kind in map(_class_of, members) if kind is not type(value))
        inner = None
        for step, part, json in _pair_parts(value, written):
            if isinstance(json, dict | list):
                if inner is None or not isinstance(value, list):  # the items of a list have one annotation
                    inner = _members(_inner(each, value, *step) for each in members)
                pending.append(((*path, step), part, json, inner))


def _has_every_field(value: Any, written: Any) -> bool:
    """Tell whether a model was read without defaults or unknown keys. That is much faster than `_writes`."""
    given = getattr(value, "__pydantic_fields_set__", None)
    return given is not None and isinstance(written, dict) and len(given) == len(vars(value)) == len(written)


def _writes(kind: Any, written: Any) -> bool:
    with suppress(Exception):  # a type's own validation runs here, and may raise anything
        (value,) = adapter_of_class(kind).validate_json(msgspec.json.encode([written]))
        return bool(codec.decode(codec.encode(value)) == written)
    return False


def _pair_parts(value: Any, written: Any) -> list[tuple[tuple[str, Any], Any, Any]]:
    if isinstance(value, list | tuple) and isinstance(written, list):
        return [(("index", index), *pair) for index, pair in enumerate(zip(value, written, strict=False))]
    if not isinstance(written, dict) or hasattr(value, "model_dump"):  # the task that returned a model checked it
        return []
    if isinstance(value, dict):
        pairs = zip(value, written.values(), strict=False)
        return [(("key", key), value[key], written.get(key, json)) for key, json in pairs]
    names = field_names(type(value)) or ()
    keys = zip(names, getattr(value, "__struct_encode_fields__", names), strict=True)
    return [(("field", name), getattr(value, name), written[key]) for name, key in keys if key in written]
