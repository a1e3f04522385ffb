"""Resolves a function's annotations, and describes those that do not work."""

import functools
import inspect
import sys
import typing
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, NamedTuple

from dibs.model.codec import SCALARS
from dibs.model.serialization.encrypted import SECRET_MODULE, is_secret
lazy from dibs.model.serialization.annotation_parts import parts_of

_PLAIN_JSON = (Any, object, list, tuple, dict, Sequence, Mapping, typing.Union, ..., *SCALARS)


class BadAnnotation(NamedTuple):
    """A parameter whose annotation does not work, in three sentences."""

    what: str
    why: str
    fix: str


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature, also if an annotation names a class that is not defined yet."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def resolve_all(function: Callable[..., Any]) -> tuple[dict[str, Any], dict[str, Exception]]:
    """Return the annotations that can be resolved, and the errors of the others. The result's key is "return"."""
    function = _annotated(function)
    # All modules share one `Optional["Item"]`, which remembers its last class. With `localns`, that is ignored.
    with suppress(Exception):
        return typing.get_type_hints(function, localns={}, include_extras=True), {}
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
        elif wrapped is not None and not (is_routine and _has_annotations(function)):
            function = wrapped
        else:
            return function if is_routine else type(function).__call__


def _has_annotations(function: Callable[..., Any]) -> bool:
    """Reading `__annotations__` evaluates them, which fails for a name under `TYPE_CHECKING`."""
    return bool(getattr(function, "__annotate__", None) or getattr(function, "__annotations__", None))


def is_plain_json(hint: Any) -> bool:
    """Tell whether an annotation names only built-in types, or nothing."""
    hints = [hint]
    for each in hints:
        hints += typing.get_args(each)
    return all((typing.get_origin(each) or each) in _PLAIN_JSON for each in hints)


def names_secret(hint: Any) -> bool:
    """Tell whether an annotation has a `Secret`, also in the field of a class."""
    return SECRET_MODULE in sys.modules and any(map(is_secret, parts_of(hint)))
