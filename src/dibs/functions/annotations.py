"""Resolves a function's annotations, and describes those that do not work. No text shows a value."""

from __future__ import annotations

import functools
import inspect
import sys
import typing
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NamedTuple

from dibs.model.codec import SCALARS, one_line
from dibs.model.decoders import make_decoder

#: The levels, and the items per level, from which the type of a value is described.
_LEVELS, _ITEMS = 2, 100


class BadAnnotation(NamedTuple):
    """A parameter whose annotation does not work, in three sentences."""

    what: str
    why: str
    fix: str


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature, also if an annotation names a class that is not defined yet."""
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 -- new in Python 3.14

        options["annotation_format"] = Format.FORWARDREF
    return inspect.signature(function, **options)


def resolve_all(function: Callable[..., Any]) -> tuple[dict[str, Any], dict[str, Exception]]:
    """Return the annotations that can be resolved, and the errors of the others. The result's key is "return"."""
    function = _annotated(function)
    try:
        return typing.get_type_hints(function, include_extras=True), {}
    except Exception:  # noqa: BLE001 -- an annotation is an expression, and may raise anything
        signature = signature_of(function)
    written = {name: each.annotation for name, each in signature.parameters.items()}
    hints, errors = {}, {}
    for name, annotation in (written | {"return": signature.return_annotation}).items():
        try:
            if annotation is not signature.empty:
                hints[name] = _resolve_one(annotation, function)
        except Exception as error:  # noqa: BLE001 -- see above
            errors[name] = error
    return hints, errors


def _resolve_one(annotation: object, function: Callable[..., Any]) -> Any:
    """Evaluate an annotation in the module of its function. It may raise anything."""
    function = inspect.unwrap(function)
    holder = SimpleNamespace(__annotations__={"hint": annotation})
    variables = {each.__name__: each for each in getattr(function, "__type_params__", ())}
    module = getattr(function, "__globals__", {})
    return typing.get_type_hints(holder, module, variables, include_extras=True)["hint"]


def _annotated(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function that has the annotations: that of a partial or decorator, or an object's `__call__`."""
    while True:
        is_routine = inspect.isroutine(function)  # true of all that has `__get__`, as a partial has in Python 3.14
        wrapped = getattr(function, "__wrapped__", None)  # as `inspect.signature` follows it
        if isinstance(function, functools.partial):
            function = function.func
        elif wrapped is not None and not (is_routine and getattr(function, "__annotations__", None)):
            function = wrapped
        else:
            return function if is_routine else type(function).__call__


def find_problem(hint: Any) -> str | None:
    """Return why an annotation, or a part of it, cannot be restored from JSON."""
    if hint in (Any, typing.NoReturn, typing.Never, *SCALARS):
        return None
    from dibs.functions.changes import find_unknown_class  # noqa: PLC0415 -- simple tasks need no `msgspec.inspect`

    try:
        unknown = find_unknown_class(make_decoder(hint).type)
    except Exception as error:  # noqa: BLE001 -- see `make_decoder`
        return one_line(error)
    return None if unknown is None else f"type {unknown} has no JSON form"


def describe_type(value: Any, levels: int = _LEVELS) -> str:
    """Return the type of a plain JSON value as an annotation, such as `list[int | str]`."""
    if not (levels and value and isinstance(value, list | dict)):
        return "None" if value is None else type(value).__name__
    items = [*value.values()] if isinstance(value, dict) else value
    inner = " | ".join(sorted({describe_type(item, levels - 1) for item in items[:_ITEMS]}))
    return f"dict[str, {inner}]" if isinstance(value, dict) else f"list[{inner}]"
