"""Chooses who decodes the JSON of an annotation. Stored jobs depend on that choice, so it must not change.

pydantic restores the parts that name its types, such as `EmailStr`, if msgspec cannot. An annotation that names none
of them is never changed, so importing pydantic changes no other task.
"""

import inspect
import sys
import typing
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec
lazy from msgspec import inspect as shapes

from dibs.model.serialization.annotation_parts import has_fields, is_model, parts_of
from dibs.model.serialization.decoders import is_custom_known, make_decoder
from dibs.model.serialization.pydantic_values import is_from_pydantic, make_adapter

_NOT_CONTAINERS = (None, typing.Annotated, typing.Literal, typing.Union)


def decoder_of(hint: Any) -> msgspec.json.Decoder[Any] | None:
    """Return None if JSON alone cannot tell the type, as for `str | date`."""
    with suppress(Exception):  # see `make_decoder`
        return make_decoder(with_pydantic(hint))
    return None


def is_decodable(hint: Any) -> bool:
    """Tell whether msgspec, with the hook of dibs, has a JSON form for each part of an annotation."""
    try:
        pending, seen = [shapes.type_info(make_decoder(hint).type)], set[int]()
    except Exception:  # noqa: BLE001 -- see `make_decoder`
        return False
    for shape in pending:
        if isinstance(shape, shapes.CustomType) and not is_custom_known(shape.cls):
            return False
        if id(shape) not in seen:  # a type may contain itself
            seen.add(id(shape))
            pending += _inner_shapes(shape)
    return True


def _inner_shapes(shape: shapes.Type) -> Iterator[shapes.Type]:
    yield from (field.type for field in getattr(shape, "fields", ()))
    for part in msgspec.structs.astuple(shape):
        yield from (each for each in (part if isinstance(part, tuple) else (part,)) if isinstance(each, shapes.Type))


class _Delegated(type):
    """The type of a class that stands in for an annotation. `from_json` decodes such a class like a model."""

    adapter: Any
    #: msgspec's decoder, which accepts the values that leave out pydantic's parts. It decodes them in every version.
    decoder: msgspec.json.Decoder[Any] | None

    def __instancecheck__(cls, value: object) -> bool:  # msgspec checks what its hook returns
        return True

    def model_validate_json(cls, data: bytes) -> Any:
        if cls.decoder is not None:
            with suppress(msgspec.ValidationError):
                return cls.decoder.decode(data)
        return cls.adapter.validate_json(b"[%b]" % data, by_name=True)[0]  # msgspec writes a dataclass by its names


def with_pydantic(hint: Any) -> Any:
    """Return an annotation that works because pydantic decodes some parts, or else the same annotation."""
    if not _names_pydantic(hint) or is_decodable(hint):
        return hint
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    with suppress(Exception):  # pydantic runs code of the types, and refuses those that it does not know
        if origin not in _NOT_CONTAINERS:
            if is_decodable(changed := origin[tuple(map(with_pydantic, parts))]):
                return changed
            if not (is_from_pydantic(origin) or _is_known_to_pydantic(origin)):
                return hint
        return hint if _has_twins(parts) else _delegate(hint)
    return hint


def _has_twins(members: tuple[Any, ...]) -> bool:
    """Tell whether two models of a union have the same fields, so that pydantic would always choose the first."""
    models = [each.model_fields for each in members if is_model(each)]
    fields = [{name: field.annotation for name, field in each.items()} for each in models]
    return any(fields.count(each) > 1 for each in fields)


def _delegate(hint: Any) -> _Delegated:
    name = inspect.formatannotation(hint)
    members = {"adapter": make_adapter(hint), "decoder": None, "__module__": "builtins", "__qualname__": name}
    if not is_from_pydantic(hint):
        with suppress(TypeError):
            members["decoder"] = make_decoder(hint)
    return _Delegated(name, (), members)


def _is_known_to_pydantic(kind: Any) -> bool:
    return has_fields(kind) and (hasattr(kind, "__dataclass_fields__") or issubclass(kind, dict | tuple))


def _names_pydantic(hint: Any) -> bool:
    return "pydantic" in sys.modules and any(map(is_from_pydantic, parts_of(hint, _is_known_to_pydantic)))


def write_as_annotated(hint: Any, value: Any) -> bytes:
    """Return the JSON that the serializers in an annotation write, if it comes back equal; or else b""."""
    if _names_pydantic(hint):
        with suppress(Exception):  # the caller reports why the value itself has no JSON form
            adapter = make_adapter(hint)
            data: bytes = adapter.dump_json((value,), warnings="error")
            if adapter.validate_json(data) == (value,):
                return data[1:-1]
    return b""
