"""Lists all that an annotation names, also through aliases and the fields of classes."""

import dataclasses
import sys
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from dibs.model.serialization.pydantic_values import is_from_pydantic

#: The attribute with the annotation for which one of these stands.
WRAPPERS = {"TypeAliasType": "__value__", "NewType": "__supertype__"}


def uses_pydantic(hint: Any) -> bool:
    """Tell whether an annotation has a model or another type of pydantic, also in the field of a class."""
    with suppress(Exception):  # an annotation can be any object, such as a mock
        return "pydantic" in sys.modules and any(map(is_from_pydantic, parts_of(hint)))
    return False


def parts_of(root: Any, has_fields: Callable[[Any], bool] | None = None) -> Iterator[Any]:
    """Yield an annotation and all that it names, except the fields of pydantic's models."""
    has_fields = has_fields or _has_fields
    hints, seen = [root], set()
    for hint in hints:
        yield hint
        if id(hint) not in seen:  # a type may contain itself
            seen.add(id(hint))
            hints += [*typing.get_args(hint), typing.get_origin(hint)]
            with suppress(Exception):  # an annotation is an expression, and may raise anything
                hints += typing.get_type_hints(hint, include_extras=True).values() if has_fields(hint) else ()
                hints += [getattr(hint, name)] if (name := WRAPPERS.get(type(hint).__name__)) else ()


def _has_fields(hint: Any) -> bool:
    """Tell whether msgspec restores the fields of a class by their annotations."""
    is_class = isinstance(hint, type)
    return is_record(hint) or (is_class and (issubclass(hint, msgspec.Struct) or hasattr(hint, "__attrs_attrs__")))


def is_record(hint: Any) -> bool:
    """Tell whether a class is a dataclass, a TypedDict or a NamedTuple."""
    return isinstance(hint, type) and (dataclasses.is_dataclass(hint) or issubclass(hint, dict | tuple))
