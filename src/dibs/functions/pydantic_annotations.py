"""Lets pydantic restore the parts of an annotation that name its types, such as `EmailStr`, and that msgspec cannot.

An annotation that names nothing of pydantic's is never changed, so importing pydantic changes no other task.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
import types
import typing
from contextlib import suppress
from typing import Any

import msgspec

from dibs.functions.annotations import find_problem
from dibs.model.serialization.decoders import make_decoder
from dibs.model.serialization.pydantic_values import is_from_pydantic, make_adapter

_NOT_CONTAINERS = (None, typing.Annotated, typing.Literal, typing.Union, types.UnionType)


class _Delegated(type):
    """The type of a class that stands in for an annotation. `from_json` decodes such a class like a model."""

    adapter: Any
    options: dict[str, bool]
    #: msgspec's decoder, which accepts the values that leave out pydantic's parts. It decodes them in every version.
    decoder: msgspec.json.Decoder[Any] | None

    def __instancecheck__(cls, value: object) -> bool:  # msgspec checks what its hook returns
        return True

    def model_validate_json(cls, data: bytes) -> Any:
        if cls.decoder is not None:
            with suppress(msgspec.ValidationError):
                return cls.decoder.decode(data)
        return cls.adapter.validate_json(b"[%b]" % data, **cls.options)[0]


def with_pydantic(hint: Any) -> Any:
    """Return an annotation that works because pydantic decodes some parts, or else the same annotation."""
    if "pydantic" not in sys.modules or not _names_pydantic(hint) or find_problem(hint) is None:
        return hint
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    with suppress(Exception):  # pydantic runs code of the types, and refuses those that it does not know
        if origin not in _NOT_CONTAINERS:
            if find_problem(changed := origin[tuple(map(with_pydantic, parts))]) is None:
                return changed
            if not (is_from_pydantic(origin) or _is_record(origin)):
                return hint
        return hint if _has_twins(parts) else _delegate(hint)
    return hint


def _has_twins(members: tuple[Any, ...]) -> bool:
    """Tell whether two models of a union have the same fields, so that pydantic would always choose the first."""
    models = [each.model_fields for each in members if hasattr(each, "model_fields")]
    shapes = [{name: field.annotation for name, field in fields.items()} for fields in models]
    return any(shapes.count(shape) > 1 for shape in shapes)


def _delegate(hint: Any) -> _Delegated:
    name = inspect.formatannotation(hint)
    adapter = make_adapter(hint)
    members = {"adapter": adapter, "decoder": None, "__module__": "builtins", "__qualname__": name}
    # msgspec writes a dataclass without its aliases. Before pydantic 2.11, that gives a warning at the enqueue.
    members["options"] = {"by_name": True} if "by_name" in inspect.signature(adapter.validate_json).parameters else {}
    if not is_from_pydantic(hint):
        with suppress(TypeError):
            members["decoder"] = make_decoder(hint)
    return _Delegated(name, (), members)


def _names_pydantic(root: Any) -> bool:
    hints, seen = [root], set()
    for hint in hints:
        if is_from_pydantic(hint):
            return True
        if id(hint) not in seen:  # a type may contain itself
            seen.add(id(hint))
            hints += [*typing.get_args(hint), typing.get_origin(hint)]
            with suppress(Exception):  # an annotation is an expression, and may raise anything
                hints += typing.get_type_hints(hint, include_extras=True).values() if _is_record(hint) else ()
                hints += [getattr(hint, name) for name in ("__value__", "__supertype__") if hasattr(hint, name)]
    return False


def _is_record(hint: Any) -> bool:
    """Tell whether a class is a dataclass, a TypedDict or a NamedTuple."""
    return isinstance(hint, type) and (dataclasses.is_dataclass(hint) or issubclass(hint, dict | tuple))


def write_as_annotated(hint: Any, value: Any) -> Any:
    """Return a value as the serializers in its annotation write it, if it comes back equal; or else unchanged."""
    if "pydantic" in sys.modules and _names_pydantic(hint):
        with suppress(Exception):  # the caller reports why the value itself has no JSON form
            adapter = make_adapter(hint)
            data = adapter.dump_json((value,), warnings="error")
            if adapter.validate_json(data) == (value,):
                return msgspec.Raw(data[1:-1])
    return value
