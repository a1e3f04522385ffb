"""Writes pydantic's models and other values as JSON that their own validation reads back.

pydantic is never imported first: a program that has such a value has imported it.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import sys
import typing
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from dibs.model.conversions import refuse_value
from dibs.model.values import Value

#: What pydantic writes in place of a secret.
_MASK = "**********"
_REVEAL = "If the queue may store it, send the text from get_secret_value(). Otherwise look it up in the task"
#: The most errors of a validation that a message names.
_NAMED_ERRORS = 5


def is_from_pydantic(thing: Any) -> bool:
    """Tell whether a class, or a part of an annotation, is defined by pydantic or describes itself to pydantic."""
    if "pydantic" not in sys.modules or Value in getattr(typing.get_origin(thing) or thing, "__mro__", ()):
        return False
    package = str(getattr(thing, "__module__", "")).partition(".")[0]
    return package in {"pydantic", "pydantic_core"} or hasattr(thing, "__get_pydantic_core_schema__")


def make_adapter(hint: Any) -> Any:
    """Return pydantic's `TypeAdapter` for a tuple of one such value. It may raise anything.

    The tuple lets a dataclass get the configuration, with which bytes are base64 as everywhere in dibs.
    """
    from pydantic import TypeAdapter  # noqa: PLC0415 -- optional

    return TypeAdapter(tuple[hint], config={"ser_json_bytes": "base64", "val_json_bytes": "base64"})


_adapter_of_class: Any = functools.lru_cache(256)(make_adapter)


def write_value(value: Any) -> Any:
    """Return a value such as a URL as plain JSON, or raise `TypeError` for a secret."""
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"pydantic does not write a {type(value).__name__}. {_REVEAL}")
    try:
        adapter = _adapter_of_class(type(value))
    except (TypeError, RuntimeError):  # a class that is not a type of values, or a model of pydantic 1
        raise refuse_value(value) from None
    return adapter.dump_python((value,), mode="json")[0]


def write_model(model: Any) -> Any:
    """Return a model as plain JSON. A value that only changes, as in a field of type `Any`, is not refused.

    Raises:
        TypeError: a field has no JSON form, or is a secret or an iterator. Names the field.
    """
    readable = []
    for by_alias in (True, False):
        data = _dump(model, by_alias=by_alias)
        with suppress(ValueError):  # includes pydantic's ValidationError
            again = type(model).model_validate_json(msgspec.json.encode(data))
            if again.model_dump() == model.model_dump():
                return data
            if _dump(again, by_alias=by_alias) == data:
                readable.append(data)
    if hasattr(model, "_sa_instance_state"):  # a table of SQLModel validates nothing
        raise TypeError(
            f"a {type(model).__qualname__} is a table's row, which does not restore the types of its fields. "
            "Pass its id and load it in the task, or convert it to a model that is not a table"
        )
    as_input = _as_input(model, _dump(model, by_alias=False, round_trip=True), type(model).__name__)
    return readable[0] if readable else as_input


def _dump(model: Any, **options: bool) -> Any:
    try:
        return model.model_dump(mode="json", **options)
    except ValueError:  # includes pydantic's error for an unknown type, which names no field
        for name in getattr(type(model), "model_fields", ()):
            try:
                model.model_dump(mode="json", include={name}, **options)
            except ValueError as error:
                raise TypeError(f"the field {type(model).__name__}.{name} has no JSON form: {error}") from None
        raise


def _as_input(value: Any, data: Any, field: str) -> Any:
    """Return the `data` of a value with the keys that validation reads. `field` shows no keys, which are data."""
    if data == _MASK and hasattr(value, "get_secret_value"):
        raise TypeError(f"the field {field} is a secret, which pydantic does not write. {_REVEAL}")
    if isinstance(value, float) and not math.isfinite(value) and not isinstance(data, str):
        raise TypeError(f"the field {field} has NaN or infinity, which have no JSON form. Use None")
    if isinstance(value, Iterator):
        raise TypeError(f"the field {field} has an iterator, which can be read only once. Annotate and pass a list")
    if getattr(type(value), "__pydantic_root_model__", False):
        return _as_input(value.root, data, field)
    if isinstance(data, dict) and (hasattr(value, "model_dump") or dataclasses.is_dataclass(value)):
        written: dict[str, Any] = {}
        for name, item in data.items():
            *parents, key = _input_path(type(value), name)
            holder = functools.reduce(lambda outer, step: outer.setdefault(step, {}), parents, written)
            holder[key] = _as_input(getattr(value, name, None), item, f"{field}.{name}")
        return written
    if isinstance(value, Collection) and isinstance(data, dict | list) and len(value) == len(data):
        if isinstance(data, list):
            return [_as_input(*pair, field) for pair in zip(value, data, strict=True)]
        if isinstance(value, Mapping):
            return {key: _as_input(each, data[key], field) for key, each in zip(data, value.values(), strict=True)}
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
