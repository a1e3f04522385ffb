"""Lists all that an annotation names, also through aliases and the fields of classes."""

import functools
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

#: The attribute with the annotation for which one of these stands.
WRAPPERS = {"TypeAliasType": "__value__", "NewType": "__supertype__", "TypeVar": "__bound__"}


def is_model(kind: Any) -> bool:
    """Tell whether this is a subclass of pydantic's `BaseModel`."""
    return issubclass(type(kind), type) and hasattr(kind, "model_fields") and hasattr(kind, "model_construct")


def has_fields(kind: Any) -> bool:
    """Tell whether this is a dataclass, an attrs class, a Struct, a named tuple, a TypedDict or a model."""
    if not issubclass(type(kind), type):  # a mock may pose as a class
        return False
    marks = ("__dataclass_fields__", "__attrs_attrs__", "__struct_fields__", "__required_keys__", "model_construct")
    return any(hasattr(kind, mark) for mark in marks) or (issubclass(kind, tuple) and hasattr(kind, "_fields"))


def field_hints(kind: Any) -> dict[str, Any]:
    """Return the annotations of a class's fields. They are missing while they cannot be resolved."""
    with suppress(Exception):  # an annotation is an expression, and may raise anything
        return _resolve_fields(kind)
    return {}


@functools.lru_cache(1024)
def _resolve_fields(kind: Any) -> dict[str, Any]:
    if is_model(kind):
        if not getattr(kind, "__pydantic_fields_complete__", True):  # a field names a class of a later line
            kind.model_rebuild(raise_errors=False)
        return {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    return typing.get_type_hints(kind, include_extras=True)


def parts_of(root: Any, enters: Callable[[Any], bool] = lambda kind: not is_model(kind)) -> Iterator[Any]:
    """Yield an annotation and all that it names. `enters` selects the classes whose fields count."""
    hints, seen = [root], set()
    for hint in hints:
        yield hint
        if id(hint) not in seen:  # a type may contain itself
            seen.add(id(hint))
            hints += [*typing.get_args(hint), typing.get_origin(hint)]
            with suppress(Exception):  # see `field_hints`
                hints += field_hints(hint).values() if has_fields(hint) and enters(hint) else ()
                hints += [getattr(hint, name)] if (name := WRAPPERS.get(type(hint).__name__)) else ()
