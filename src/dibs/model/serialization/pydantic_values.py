"""Writes pydantic's models and other values as JSON that their own validation reads back.

pydantic is never imported first: a program that has such a value has imported it.
"""

import dataclasses
import functools
import math
import sys
import types
import typing
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, get_args

import msgspec
lazy from pydantic import TypeAdapter

from dibs.model.serialization.conversions import refuse_value
from dibs.model.serialization.encrypted import is_secret
from dibs.model.values import Value
lazy from dibs.model.serialization.pydantic_bytes import (
    USE_BASE64,
    advise_on_invalid,
    describe_unwritable,
    find_bytes,
)

_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_JSON_SCALARS = (str, int, float, bool)
_REVEAL_FIELD = (
    "If the queue may store it, pass a dict in place of the model, with the text from get_secret_value(). Otherwise "
    "wrap that dict in dibs.Secret, or look it up in the task"
)
_WRAP_MODEL = "A model cannot have a Secret. Give the field the plain value, and pass Secret(model)"
TAG_MEMBERS = (
    "JSON does not tell the members of the union apart. Make each member a model with its own Literal field, as in "
    '`kind: Literal["paid"] = "paid"`, or annotate a single type'
)
#: How pydantic writes a secret.
_STARS = "**********"
#: The most errors of a validation that a message names.
_NAMED_ERRORS = 5


def is_from_pydantic(thing: Any) -> bool:
    """Tell whether a class, or a part of an annotation, is defined by pydantic or describes itself to pydantic."""
    if "pydantic" not in sys.modules or is_secret(thing):
        return False
    if Value in getattr(typing.get_origin(thing) or thing, "__mro__", ()):
        return False
    package = str(getattr(thing, "__module__", "")).partition(".")[0]
    return package in {"pydantic", "pydantic_core"} or hasattr(thing, "__get_pydantic_core_schema__")


def make_adapter(hint: Any) -> Any:
    """Return pydantic's `TypeAdapter` for a tuple of one such value. It may raise anything.

    The tuple lets a dataclass get the configuration, with which bytes are base64 as everywhere in dibs.
    """
    one: Any = types.GenericAlias(tuple, (hint,))
    return TypeAdapter(one, config={"ser_json_bytes": "base64", "val_json_bytes": "base64"})


adapter_of_class: Any = functools.lru_cache(256)(make_adapter)


def write_value(value: Any) -> Any:
    """Return a value such as a URL as plain JSON, or raise `TypeError` for a secret."""
    if hasattr(value, "get_secret_value"):
        raise refuse_value(value)
    try:
        adapter = adapter_of_class(type(value))
    except TypeError, RuntimeError:  # a class that is not a type of values, or a model of pydantic 1
        raise refuse_value(value) from None
    return adapter.dump_python((value,), mode="json")[0]


def write_model(model: Any, *, is_exact: bool) -> Any:
    """Return a model as plain JSON, by alias or by name. Unless `is_exact`, a loose field may come back as its JSON.

    Raises:
        TypeError: a field has no JSON form, or would come back as another value. Names the field.
    """
    kind, forms = type(model), []
    for by_alias in (True, False):
        forms.append(data := _dump(model, by_alias=by_alias))
        with suppress(ValueError):  # includes pydantic's ValidationError
            if kind.model_validate_json(msgspec.json.encode(data)).model_dump() == model.model_dump():
                return data
    if is_exact or hasattr(model, "_sa_instance_state"):  # a table of SQLModel validates nothing
        raise TypeError(
            f"a {kind.__qualname__} does not restore the types of its fields. For a table's row, pass its id and "
            "load it in the task, or convert it to a model that is not a table"
        )
    problem = ""
    for data in (*forms, _as_input(model, _dump(model, by_alias=False, round_trip=True))):
        try:
            problem = _find_change(model, kind.model_validate_json(msgspec.json.encode(data)))
        except ValueError as error:
            if not hasattr(error, "errors"):
                raise
            problem = _find_change(model, model) or _describe_unreadable(model, error)
        if not problem:
            return data
    raise TypeError(problem)


def _describe_unreadable(model: Any, error: Any) -> str:
    problem = f"it cannot be read back: {describe_invalid(error, type(model))}"
    if any(each["input"] == _STARS for each in error.errors()):
        return f"{problem}. That field is a secret, which pydantic does not write. {_REVEAL_FIELD}"
    return problem + advise_on_invalid(model, error)


def _dump(model: Any, **options: bool) -> Any:
    try:
        return model.model_dump(mode="json", **options)
    except ValueError as failure:  # includes pydantic's error for an unknown type, which names no field
        if problem := describe_unwritable(model, failure):
            raise TypeError(problem) from None
        for name in getattr(type(model), "model_fields", ()):
            try:
                model.model_dump(mode="json", include={name}, **options)
            except ValueError as error:
                text = f"the field {type(model).__name__}.{name} has no JSON form: {error}"
                advice = _WRAP_MODEL if "dibs.secret.Secret" in text else "Convert that value, for example with str()"
                raise TypeError(f"{text}. {advice}") from None
        raise


def _find_change(model: Any, again: Any) -> str:
    """Describe the first field that has come back as neither its value nor that value's JSON. It shows no data."""
    pending = [(type(model).__name__, model, again, False)]
    for field, sent, read, may_be_bytes in pending:
        if isinstance(sent, Iterator):
            return f"the field {field} has an iterator, which can be read only once. Annotate and pass a list"
        if isinstance(sent, float) and not math.isfinite(sent):
            return f"the field {field} has NaN or infinity, which have no JSON form. Use None"
        if hasattr(sent, "get_secret_value") and sent != read:
            return f"the field {field} is a secret, which pydantic does not write. {_REVEAL_FIELD}"
        if (parts := _pair_parts(sent, read)) is not None:
            declared = getattr(type(sent), "model_fields", {})
            for step, part, other in parts:
                own = declared.get(step[1:])
                has_bytes = may_be_bytes if own is None else _has_bytes(own.annotation)
                pending.append((field + step, part, other, has_bytes))
        elif may_be_bytes and isinstance(sent, bytes) and isinstance(read, str) and read.encode() != sent:
            return f"the bytes in {field} would arrive as encoded text. Annotate them as plain bytes, not in a union"
        elif sent != read and (sent is None or type(sent) in _JSON_SCALARS or type(read) not in _JSON_SCALARS):
            cause = USE_BASE64 if any(find_bytes(sent)) else f"In a union, the cause may be that {TAG_MEMBERS}"
            return (
                f"the field {field} comes back from its JSON as another value. Its serializer must write what its "
                f"validator reads, and the validator must not change a valid value. {cause}"
            )
    return ""


def _has_bytes(hint: Any) -> bool:
    return hint is bytes or any(map(_has_bytes, get_args(hint)))


def _pair_parts(sent: Any, read: Any) -> list[tuple[str, Any, Any]] | None:
    """Return the parts of two containers of the same size, each with its step in the name of a field."""
    if (fields := _fields(sent)) is not None:
        if (others := _fields(read)) is not None:
            extras = getattr(sent, "__pydantic_extra__", None) or {}  # their names are data
            return [("" if name in extras else f".{name}", fields.get(name), others[name]) for name in others]
        sent = sent.model_dump() if hasattr(sent, "model_dump") else fields
    if not isinstance(read, _CONTAINERS) or not isinstance(sent, _CONTAINERS):
        return None
    if len(sent) != len(read) or isinstance(sent, dict) != isinstance(read, dict):
        return None
    if isinstance(sent, dict) and isinstance(read, dict):
        sent, read = [*map(_key_text, sent), *sent.values()], [*map(_key_text, read), *read.values()]
    elif isinstance(read, set | frozenset):  # it has another order
        return [] if sent == read else None
    return [("", *pair) for pair in zip(sent, read, strict=True)]


def _key_text(key: Any) -> Any:
    return str(key).lower() if type(key) in {int, float, bool} else key


def _fields(value: Any) -> dict[str, Any] | None:
    """Return the fields that a model or a dataclass writes; None for another value."""
    if (declared := getattr(type(value), "model_fields", None)) is not None:
        return {name: each for name, each in value if name not in declared or not declared[name].exclude}
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return None


def _as_input(value: Any, data: Any) -> Any:
    """Return the `data` of a value with the keys that validation reads."""
    if getattr(type(value), "__pydantic_root_model__", False):
        return _as_input(value.root, data)
    if isinstance(data, dict) and _fields(value) is not None:
        written: dict[str, Any] = {}
        for name, item in data.items():
            *parents, key = _input_path(type(value), name)
            holder = functools.reduce(lambda outer, step: outer.setdefault(step, {}), parents, written)
            holder[key] = _as_input(getattr(value, name, None), item)
        return written
    if isinstance(value, _CONTAINERS) and isinstance(data, dict | list) and len(value) == len(data):
        if isinstance(data, list):
            return list(map(_as_input, value, data))
        if isinstance(value, dict):
            return dict(zip(data, map(_as_input, value.values(), data.values()), strict=True))
    return data


def _input_path(kind: Any, name: str) -> list[str]:
    """Return the keys under which a class reads a field: its `validation_alias`, or else its name."""
    fields = getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})
    alias = getattr(fields.get(name), "validation_alias", None)
    if getattr(kind, "model_config", {}).get("validate_by_alias", True):
        for choice in getattr(alias, "choices", [alias]):
            path = getattr(choice, "path", [choice])
            if all(isinstance(step, str) for step in path):
                return list(path)
    return [name]


def describe_invalid(error: Any, kind: type) -> str:
    """Return a `ValidationError` with its fields and causes. Its own text shows the values, which may be secret."""
    is_model, causes = hasattr(kind, "model_fields"), []
    for each in error.errors()[:_NAMED_ERRORS]:
        field = ".".join(map(str, each["loc"][0 if is_model else 1 :]))  # see the tuple of `make_adapter`
        causes.append(f"{field}: {each['msg']}" if field else each["msg"])
    count = error.error_count()
    return f"{count} validation error{'s' * (count > 1)} for {kind.__name__}: {'; '.join(causes)}"
