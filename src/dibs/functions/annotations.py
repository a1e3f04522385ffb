"""Resolves a function's annotations, and describes those that do not work.

pydantic restores the parts of an annotation that name its types, such as `EmailStr`, if msgspec cannot. An annotation
that names none of them is never changed, so importing pydantic changes no other task.
"""

import functools
import inspect
import re
import sys
import types
import typing
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import SimpleNamespace, UnionType
from typing import Any, NamedTuple

import msgspec

from dibs.functions.annotation_parts import is_record, parts_of
from dibs.model.codec import SCALARS, one_line
from dibs.model.serialization.decoders import make_decoder
from dibs.model.serialization.encrypted import SECRET_MODULE, is_secret
from dibs.model.serialization.pydantic_values import TAG_MEMBERS, is_from_pydantic, make_adapter
lazy from dibs.functions.round_trip import find_unknown_class

#: The levels, and the items per level, from which the type of a value is described.
_LEVELS, _ITEMS = 2, 100
#: How msgspec ends an error about a part of a value. It shows fields and indexes, but no keys.
_PLACE = re.compile(r" - at (`key` in )?`\$[^`]*`$")
_PLAIN_JSON = (Any, object, list, tuple, dict, Sequence, Mapping, typing.Union, UnionType, ..., *SCALARS)
_NOT_CONTAINERS = (None, typing.Annotated, typing.Literal, typing.Union, types.UnionType)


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
        elif wrapped is not None and not (is_routine and getattr(function, "__annotations__", None)):
            function = wrapped
        else:
            return function if is_routine else type(function).__call__


def find_problem(hint: Any) -> str | None:
    """Return why an annotation, or a part of it, cannot be restored from JSON."""
    if hint in (Any, typing.NoReturn, typing.Never, *SCALARS):
        return None
    try:
        unknown = find_unknown_class(make_decoder(hint).type)
    except Exception as error:  # noqa: BLE001 -- see `make_decoder`
        return describe_twins(hint) or one_line(error)
    return None if unknown is None else f"type {unknown} has no JSON form"


def describe_misfit(hint: Any, untyped: Any, error: Exception, *, is_private: bool) -> str:
    """Say why a JSON value does not fit its annotation. An error's text may show data, so a private task's is cut."""
    cause, place, got = one_line(error), _PLACE.search(str(error)), f"got a value of type {_describe_type(untyped)}"
    if isinstance(error, msgspec.ValidationError) and error.__cause__ is None and cause.startswith("Expected `"):
        if place is None:
            return got
    elif is_private:
        cause = f"{type(error.__cause__ or error).__name__}{place[0] if place else ''}"
    elif not isinstance(error, msgspec.ValidationError):
        cause = f"{type(error).__name__}: {cause}"
    if isinstance(untyped, dict | list) and not is_plain_json(hint):  # the caller may have passed the annotated class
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
            if not (is_from_pydantic(origin) or is_record(origin)):
                return hint
        return hint if _has_twins(parts) else _delegate(hint)
    return hint


def _has_twins(members: tuple[Any, ...]) -> bool:
    """Tell whether two models of a union have the same fields, so that pydantic would always choose the first."""
    models = [each.model_fields for each in members if hasattr(each, "model_fields")]
    shapes = [{name: field.annotation for name, field in fields.items()} for fields in models]
    return any(shapes.count(shape) > 1 for shape in shapes)


def describe_twins(hint: Any) -> str:
    """Return the cause and the fix if an annotation is refused because of `_has_twins`, or else ""."""
    unions = (part for part in parts_of(hint) if typing.get_origin(part) in (typing.Union, UnionType))
    return TAG_MEMBERS if any(_has_twins(typing.get_args(union)) for union in unions) else ""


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


def _names_pydantic(hint: Any) -> bool:
    return any(map(is_from_pydantic, parts_of(hint, is_record)))


def names_secret(hint: Any) -> bool:
    """Tell whether an annotation has a `Secret`, also in the field of a class."""
    return SECRET_MODULE in sys.modules and any(map(is_secret, parts_of(hint)))


def write_as_annotated(hint: Any, value: Any) -> Any:
    """Return a value as the serializers in its annotation write it, if it comes back equal; or else unchanged."""
    if "pydantic" in sys.modules and _names_pydantic(hint):
        with suppress(Exception):  # the caller reports why the value itself has no JSON form
            adapter = make_adapter(hint)
            data = adapter.dump_json((value,), warnings="error")
            if adapter.validate_json(data) == (value,):
                return msgspec.Raw(data[1:-1])
    return value
