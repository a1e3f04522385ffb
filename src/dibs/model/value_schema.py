"""Describes a public value to pydantic, for responses and for OpenAPI. Only pydantic's hooks import this module."""

import datetime as dt
from collections.abc import Callable
from functools import cache
from typing import Any, NotRequired, TypedDict, get_type_hints

from pydantic import GetCoreSchemaHandler, TypeAdapter
from pydantic_core import core_schema

#: The types that `shown_fields` converts.
_SHOWN_AS: dict[object, object] = {bytes: str | None, bytes | None: str | None, dt.timedelta: float}
#: The fields that an earlier release lacked. JSON that it has written, as in a waiting job's arguments, stays valid.
_ADDED = {("JobInfo", "steps")}


def build_schema(
    kind: type, names: tuple[str, ...], read: Callable[[Any], dict[str, Any]], handler: GetCoreSchemaHandler
) -> core_schema.CoreSchema:
    """Return a schema that accepts instances of `kind`, and writes the fields `names`, which `read` returns."""
    fields = handler.generate_schema(_as_typed_dict(kind, names))

    def write(value: object, write_fields: Callable[[object], object], info: core_schema.SerializationInfo) -> object:
        if not info.mode_is_json():  # the result of `model_dump()` must pass validation again
            return value
        return write_fields(read(value) if isinstance(value, kind) else value)  # a union tries each of its members

    return core_schema.json_or_python_schema(
        json_schema=fields,
        python_schema=core_schema.is_instance_schema(kind),
        serialization=core_schema.wrap_serializer_function_ser_schema(write, schema=fields, info_arg=True),
    )


@cache
def serializer_of(kind: type) -> object:
    """Return pydantic's serializer for a class."""
    return TypeAdapter[Any](kind).serializer


@cache  # pydantic recognizes a recursive type by its identity
def _as_typed_dict(kind: type, names: tuple[str, ...]) -> object:
    annotated = get_type_hints(kind)
    types = {name: annotated.get(name) or get_type_hints(getattr(kind, name).fget)["return"] for name in names}
    shown = {name: _SHOWN_AS.get(each, each) for name, each in types.items()}
    define: Any = TypedDict
    optional: Any = NotRequired
    added = {name: optional[each] for name, each in shown.items() if (kind.__name__, name) in _ADDED}
    return define(kind.__name__, shown | added)
