"""Writes pydantic's models and other values as JSON that their own validation reads back.

pydantic is never imported first: a program that has such a value has imported it.
"""

import functools
import sys
import types
import typing
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec
lazy from pydantic import TypeAdapter

from dibs.model.serialization.conversions import refuse_value
from dibs.model.serialization.encrypted import is_secret
from dibs.model.values import Value
lazy from dibs.model.serialization.annotation_parts import has_fields, is_model

#: The keys of a core schema that show a `Json` or `Iterable` field, NaN as invalid JSON, or a computed field.
_TELLING = ("type", "ser_json_inf_nan", "extra_fields_behavior")
#: The most errors of a validation that a message names.
_NAMED_ERRORS = 5


def is_from_pydantic(thing: Any) -> bool:
    """Tell whether a class, or a part of an annotation, is defined by pydantic or describes itself to pydantic."""
    if "pydantic" not in sys.modules or is_secret(thing):
        return False
    if issubclass(type(kind := typing.get_origin(thing) or thing), type) and Value in kind.__mro__:
        return False
    package = str(getattr(thing, "__module__", "")).partition(".")[0]
    return package in {"pydantic", "pydantic_core"} or hasattr(thing, "__get_pydantic_core_schema__")


def make_adapter(hint: Any) -> Any:
    """Return pydantic's `TypeAdapter` for a tuple of one such value. It may raise anything.

    The tuple lets a dataclass get the configuration, with which bytes are base64 as everywhere in dibs.
    """
    one: Any = types.GenericAlias(tuple, (hint,))
    return TypeAdapter(one, config={"ser_json_bytes": "base64", "val_json_bytes": "base64"})


def adapter_of_list(hint: Any) -> Any:
    """Return pydantic's `TypeAdapter` for a list of such values. It may raise anything."""
    many: Any = types.GenericAlias(list, (hint,))
    return TypeAdapter(many, config={"arbitrary_types_allowed": True})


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
    """Return a model as JSON that its class reads back, if it has such a form, and otherwise by alias.

    Raises:
        TypeError: with `is_exact`, or for a row of a table, neither its aliases nor its names restore the model.
        ValueError: a field has no JSON form.
    """
    kind: Any = type(model)
    if not is_exact and _has_one_form(kind):
        return msgspec.Raw(kind.__pydantic_serializer__.to_json(model, by_alias=True, warnings=False))
    is_exact = is_exact or hasattr(model, "_sa_instance_state")  # a table of SQLModel validates nothing
    expected = model.model_dump(warnings=False) if is_exact else _dump(model)
    for data in _forms(model, is_exact=is_exact):
        with suppress(ValueError):  # includes pydantic's ValidationError
            again = kind.model_validate_json(msgspec.json.encode(data))
            if (again.model_dump(warnings=False) if is_exact else _dump(again)) == expected:
                return data
    if is_exact:
        raise TypeError(
            f"a {kind.__qualname__} does not restore the types of its fields. For a table's row, pass its id and "
            "load it in the task, or convert it to a model that is not a table"
        )
    return _dump(model, by_alias=True)


def direct_codec(hint: Any) -> tuple[Callable[[Any], bytes | None], Callable[[bytes], Any]] | None:
    """Return pydantic's own writer and reader for a model or a list of models. They skip msgspec's hooks.

    The writer returns None for any other value. Both may raise anything.
    """
    model: Any = typing.get_args(hint)[0] if typing.get_origin(hint) is list else hint
    if not (is_model(model) and model.model_validate_json.__module__.startswith("pydantic.")):
        return None
    adapter, kinds = TypeAdapter[Any](hint), {model} if _has_one_form(model) else set()
    adapter.rebuild()  # an SDK defers it
    to_json = adapter.serializer.to_json

    def write(value: Any) -> bytes | None:
        is_own = type(value) in kinds if model is hint else type(value) is list and kinds.issuperset(map(type, value))
        return to_json(value, by_alias=True, warnings=False) if is_own else None

    return write, adapter.validator.validate_json


def _forms(model: Any, *, is_exact: bool) -> Iterator[Any]:
    yield _dump(model, by_alias=True)
    yield _dump(model)
    if not is_exact:
        yield _as_input(model, _dump(model, round_trip=True))


def _dump(model: Any, *, by_alias: bool = False, round_trip: bool = False) -> Any:
    return model.model_dump(mode="json", by_alias=by_alias, round_trip=round_trip, warnings=False)


@functools.lru_cache(1024)
def _has_one_form(kind: Any) -> bool:
    """Tell whether a model, with all those in it, reads the keys that it writes by alias."""
    if not kind.model_dump.__module__.startswith("pydantic.") or hasattr(kind, "__table__"):
        return False
    pending, found = [kind.__pydantic_core_schema__], set[str]()
    for node in pending:
        if isinstance(node, Mapping):
            if (
                node.get("validation_alias") != node.get("serialization_alias")
                or node.get("validate_by_alias") is False
            ):
                return False
            found.update(value for name in _TELLING if type(value := node.get(name)) is str)
            pending += [
                part for name, part in node.items() if name not in ("default", "metadata") or "type" not in node
            ]
        elif type(node) in (list, tuple):
            pending += node
    return found.isdisjoint(("json", "generator", "constants")) and not {"computed-field", "forbid"} <= found


def _as_input(value: Any, data: Any) -> Any:
    """Return the `data` of a value with the keys that validation reads."""
    if getattr(type(value), "__pydantic_root_model__", False):
        return _as_input(value.root, data)
    if isinstance(data, dict) and has_fields(type(value)):
        written: dict[str, Any] = {}
        for name, item in data.items():
            *parents, key = _input_path(type(value), name)
            holder = functools.reduce(lambda outer, step: outer.setdefault(step, {}), parents, written)
            holder[key] = _as_input(getattr(value, name, None), item)
        return written
    if (
        isinstance(value, dict | list | tuple | set | frozenset | deque)
        and isinstance(data, dict | list)
        and len(value) == len(data)
    ):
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
