"""Lets a FastAPI route return the public values of dibs, each as an object with its public fields.

Without a return annotation, FastAPI encodes `vars(value)`. With one, pydantic calls the hooks of `Value`.
"""

import datetime as dt
import sys
from typing import Any

lazy from dibs.model.value_schema import build_schema, serializer_of


class Value:
    """A mixin for public values. It has no `__iter__`, because `for job in page` must remain an error."""

    __slots__ = ()

    @property
    def __dict__(self) -> dict[str, Any]:  # type: ignore[override]
        return shown_fields(self)

    @classmethod
    def __get_pydantic_core_schema__(cls, _source: object, handler: Any) -> Any:
        """Describe the class for an annotation that names it."""
        return build_schema(cls, field_names(cls), shown_fields, handler)

    @property
    def __pydantic_serializer__(self) -> object:
        """The serializer for an annotation that does not name the class, such as `dict`."""
        if "pydantic" not in sys.modules:  # debuggers and mocks read every attribute
            raise AttributeError("__pydantic_serializer__")
        kind: type = type(self)
        return serializer_of(kind)


def field_names(kind: type) -> tuple[str, ...]:
    """Return the public fields of a Struct, or the public properties of another class."""
    names = getattr(kind, "__struct_fields__", None)
    if names is None:
        names = [name for name in dir(kind) if isinstance(getattr(kind, name), property)]
    return tuple(name for name in names if not name.startswith("_"))


def shown_fields(value: Value) -> dict[str, Any]:
    """Return the public fields, with bytes as text and durations as seconds. A private job shows no arguments."""
    fields = {name: _shown(getattr(value, name)) for name in field_names(type(value))}
    return fields | {"body": None, "headers": {}} if fields.get("is_private") else fields


def _shown(field: object) -> object:
    if isinstance(field, bytes):
        return field.decode("utf-8", "backslashreplace")
    return field.total_seconds() if isinstance(field, dt.timedelta) else field
