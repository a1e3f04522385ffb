"""Resolves a function's annotations, and describes those that do not work."""

from __future__ import annotations

import functools
import inspect
import re
import sys
import typing
from collections.abc import Callable, Mapping, Sequence
from types import SimpleNamespace, UnionType
from typing import Any, NamedTuple

import msgspec

from dibs.model.serialization.codec import SCALARS, one_line
from dibs.model.serialization.decoders import make_decoder

#: The levels, and the items per level, from which the type of a value is described.
_LEVELS, _ITEMS = 2, 100
#: How msgspec ends an error about a part of a value. It shows fields and indexes, but no keys.
_PLACE = re.compile(r" - at (`key` in )?`\$[^`]*`$")
_PLAIN_JSON = (Any, object, list, tuple, dict, Sequence, Mapping, typing.Union, UnionType, ..., *SCALARS)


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
    from dibs.functions.round_trip import find_unknown_class  # noqa: PLC0415 -- simple tasks need no `msgspec.inspect`

    try:
        unknown = find_unknown_class(make_decoder(hint).type)
    except Exception as error:  # noqa: BLE001 -- see `make_decoder`
        return one_line(error)
    return None if unknown is None else f"type {unknown} has no JSON form"


def describe_misfit(hint: Any, plain: Any, error: Exception, *, is_private: bool) -> str:
    """Say why a JSON value does not fit its annotation. An error's text may show data, so a private task's is cut."""
    cause, place, got = one_line(error), _PLACE.search(str(error)), f"got a value of type {_describe_type(plain)}"
    if isinstance(error, msgspec.ValidationError) and error.__cause__ is None and cause.startswith("Expected `"):
        if place is None:
            return got
    elif is_private:
        cause = f"{type(error.__cause__ or error).__name__}{place[0] if place else ''}"
    elif not isinstance(error, msgspec.ValidationError):
        cause = f"{type(error).__name__}: {cause}"
    if isinstance(plain, dict | list) and not is_plain_json(hint):  # the caller may have passed the annotated class
        return f"its value cannot be restored as that: {cause}"
    return f"{got}. The cause: {cause}"


def is_plain_json(hint: Any) -> bool:
    """Tell whether an annotation names only built-in types, or nothing."""
    hints = [hint]
    for each in hints:
        hints += typing.get_args(each)
    return all((typing.get_origin(each) or each) in _PLAIN_JSON for each in hints)


def _describe_type(value: Any, levels: int = _LEVELS) -> str:
    """Return the type of a plain JSON value as an annotation, such as `list[int | str]`."""
    if not (levels and value and isinstance(value, list | dict)):
        return "None" if value is None else type(value).__name__
    items = [*value.values()] if isinstance(value, dict) else value
    inner = " | ".join(sorted({_describe_type(item, levels - 1) for item in items[:_ITEMS]}))
    return f"dict[str, {inner}]" if isinstance(value, dict) else f"list[{inner}]"
