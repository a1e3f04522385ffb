"""Reads and sets the fields of records: dataclasses, attrs classes, Structs, named tuples and pydantic's models.

All methods take a list of objects of one class, so that their loops run in C. A missing field is `UNSET`.
"""

import functools
import sys
import typing
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import repeat
from operator import attrgetter
from typing import Any, NamedTuple
lazy import dataclasses

import msgspec
from msgspec import UNSET

from dibs.model.serialization.annotation_parts import field_hints, has_fields, is_model, parts_of

#: Stands for a dict of the public attributes that are not declared, such as the extra fields of a model.
OTHERS = ""


class _Default(NamedTuple):
    #: Takes the other fields.
    make: Callable[[dict[str, Any]], Any]
    #: It always makes an equal value.
    is_constant: bool


class Layout:
    """The fields of one class."""

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.is_model = is_model(kind)
        #: The default of each field; None if it has none.
        self.defaults = _find_defaults(kind)
        #: Where each field stands in the JSON: at a key or an index. None for the root of a `RootModel`.
        self.places: dict[str, str | int | None] = {name: name for name in self.defaults}
        #: The field for each key that the JSON may have. None for one that sets no field by itself, such as a tag.
        self.by_key: dict[Any, str | None] = {}
        if self.is_model:
            self._read_aliases()
        elif issubclass(kind, tuple) or (issubclass(kind, msgspec.Struct) and kind.__struct_config__.array_like):
            self.places = {name: place for place, name in enumerate(self.defaults, self.tag is not None)}
        elif issubclass(kind, msgspec.Struct):
            self.places = dict(zip(self.defaults, kind.__struct_encode_fields__, strict=True))
            self.by_key = {kind.__struct_config__.tag_field: None}
        self.by_key |= {place: name for name, place in self.places.items()}
        #: The fields whose JSON a serializer writes or leaves out. It may do so to hide them.
        self.guarded = _find_guarded(kind, self.defaults) if "pydantic" in sys.modules else frozenset[str]()
        self._has_dict = not self.is_model and kind.__dictoffset__ != 0

    @property
    def tag(self) -> Any:
        """The tag of a Struct, or None."""
        return getattr(getattr(self.kind, "__struct_config__", None), "tag", None)

    def _read_aliases(self) -> None:
        for name, field in self.kind.model_computed_fields.items():
            self.by_key |= dict.fromkeys((name, field.alias))
        for name, field in self.kind.model_fields.items():
            self.places[name] = None if self.kind.__pydantic_root_model__ else field.serialization_alias or name
            for key in (name, *getattr(field.validation_alias, "choices", [field.validation_alias])):
                self.by_key |= {key.path[0]: None} if hasattr(key, "path") else {key: name}

    def constant_defaults(self) -> dict[str, Any]:
        """Return the defaults that are equal for all objects."""
        return {name: each.make({}) for name, each in self.defaults.items() if each is not None and each.is_constant}

    def read(self, records: list[Any], name: str) -> list[Any]:
        """Return one field of each record."""
        if name == OTHERS:
            return list(map(_EXTRA, records)) if self.is_model else self._read_undeclared(records, is_private=False)
        if self.is_model:  # reading a deprecated field as an attribute would warn
            states: Any = map(vars, records)
            return list(map(dict.get, states, repeat(name), repeat(UNSET)))
        return list(map(getattr, records, repeat(name), repeat(UNSET)))

    def read_private(self, records: list[Any]) -> list[Any]:
        """Return the private attributes of each record. Like `==`, it ignores a model's undeclared ones."""
        return list(map(_PRIVATE, records)) if self.is_model else self._read_undeclared(records, is_private=True)

    def _read_undeclared(self, records: list[Any], *, is_private: bool) -> list[Any]:
        found = set[str]().union(*map(vars, records)).difference(self.defaults) if self._has_dict else ()
        names = sorted(name for name in found if name.startswith("_") == is_private and self._is_data(name))
        if not names:
            return [None] * len(records)
        return [{name: state[name] for name in names if name in state} or None for state in map(vars, records)]

    def _is_data(self, name: str) -> bool:
        """A cached property is computed again."""
        return not name.startswith("__") and not hasattr(getattr(self.kind, name, None), "__get__")

    def write(self, records: list[Any], name: str, parts: list[Any]) -> list[Any]:
        """Set one field of each record without validation, and return the records. Only named tuples are copied."""
        pairs = zip(records, parts, strict=True)
        if name == OTHERS:
            for record, others in pairs:
                self._write_others(record, others)
        elif issubclass(self.kind, tuple):
            return [record._replace(**{name: part}) for record, part in pairs]
        elif self.is_model:
            for record, part in pairs:
                vars(record)[name] = part
                if part is UNSET:
                    del vars(record)[name]
        else:
            is_struct = issubclass(self.kind, msgspec.Struct)
            setter: Any = msgspec.structs.force_setattr if is_struct else object.__setattr__
            for record, part in pairs:
                setter(record, name, part)
        return records

    def _write_others(self, record: Any, others: dict[str, Any] | None) -> None:
        if self.is_model:
            object.__setattr__(record, "__pydantic_extra__", others)
            return
        for name in self.read([record], OTHERS)[0] or ():
            del vars(record)[name]
        vars(record).update({name: part for name, part in (others or {}).items() if self._is_data(name)})

    def build(self, fields: dict[str, Any]) -> Any:
        """Return a record with exactly these fields, and the defaults of the others. Nothing is validated."""
        kind, given = self.kind, set(fields)
        for name in self.defaults.keys() - given:
            if (default := self.defaults[name]) is None:
                raise TypeError(f"{kind.__name__} needs the field {name!r}")
            fields[name] = default.make(fields)
        state = {name: fields[name] for name in self.defaults}
        if tuple in kind.__mro__:
            return kind._make(state.values())
        record = kind(**state) if issubclass(kind, msgspec.Struct) else kind.__new__(kind)
        if self.is_model:
            return self._build_model(record, state, given, fields.get(OTHERS))
        for name, part in (state | fields).items():  # `__post_init__` of a Struct may have changed one
            self.write([record], name, [part])
        return record

    def _build_model(self, model: Any, state: dict[str, Any], given: set[str], extra: dict[str, Any] | None) -> Any:
        if extra is None and self.kind.model_config.get("extra") == "allow":
            extra = {}
        state = {name: part for name, part in state.items() if part is not UNSET}
        object.__setattr__(model, "__pydantic_fields_set__", given.difference([OTHERS]).union(extra or ()))
        if not self.kind.__pydantic_root_model__:
            object.__setattr__(model, "__pydantic_extra__", extra)
            object.__setattr__(model, "__pydantic_private__", None)
        if self.kind.__pydantic_post_init__:  # it makes the private attributes, and may change a field
            vars(model).update(
                {name: part.copy() if type(part) in _MUTABLE else part for name, part in state.items()}
            )
            model.model_post_init(None)
        vars(model).update(state)
        return model


_EXTRA, _PRIVATE = attrgetter("__pydantic_extra__"), attrgetter("__pydantic_private__")
_MUTABLE, _EMPTY = (list, dict, set), (list, dict, set, tuple, frozenset, frozendict)


def _find_layout(kind: Any) -> Layout | None:
    return Layout(kind) if has_fields(kind) and not typing.is_typeddict(kind) else None


#: Returns the layout of a class, or None if its objects are not records.
layout_of: Callable[[Any], Layout | None] = functools.lru_cache(1024)(_find_layout)


def origin_of(kind: Any) -> Any:
    """Return `Page` for pydantic's `Page[int]`, and any other class itself."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _find_defaults(kind: Any) -> dict[str, _Default | None]:
    if is_model(kind):
        return {name: _model_default(field) for name, field in kind.model_fields.items()}
    if issubclass(kind, msgspec.Struct):
        defaults = (msgspec.NODEFAULT,) * len(kind.__struct_fields__) + kind.__struct_defaults__
        pairs = zip(kind.__struct_fields__, defaults[len(kind.__struct_defaults__) :], strict=True)
        return {name: _default(each, msgspec.NODEFAULT, _factory_in(each)) for name, each in pairs}
    if tuple in kind.__mro__:
        return {name: _default(kind._field_defaults.get(name, UNSET), UNSET, None) for name in kind._fields}
    if hasattr(kind, "__attrs_attrs__"):
        none = sys.modules["attr"].NOTHING
        return {each.name: _default(each.default, none, _factory_in(each.default)) for each in kind.__attrs_attrs__}
    none = dataclasses.MISSING
    return {each.name: _default(each.default, none, each.default_factory) for each in dataclasses.fields(kind)}


def _model_default(field: Any) -> _Default | None:
    def make(others: dict[str, Any]) -> Any:
        return field.get_default(call_default_factory=True, validated_data=others)

    return None if field.is_required() else _Default(make, field.default_factory in (None, *_EMPTY))


def _factory_in(default: Any) -> Any:
    return default.factory if type(default).__name__ == "Factory" else None


def _default(value: Any, none: Any, factory: Any) -> _Default | None:
    if callable(factory):
        return _Default(lambda _: factory(), factory in _EMPTY)
    return None if value is none else _Default(lambda _: value, is_constant=True)


def _find_guarded(kind: Any, names: Mapping[str, Any]) -> frozenset[str]:
    hooks = getattr(kind, "__pydantic_decorators__", None)
    found = {name for each in (hooks.field_serializers.values() if hooks else ()) for name in each.info.fields}
    if "*" in found or (hooks and hooks.model_serializers) or (is_model(kind) and _writes_itself(kind)):
        return frozenset((*names, OTHERS))
    found.update(name for name, field in getattr(kind, "__pydantic_fields__", {}).items() if _may_hide(field))
    hints = field_hints(kind).items()
    return frozenset(
        found.union(name for name, hint in hints if any(map(_may_hide, parts_of(hint, typing.is_typeddict))))
    )


def _writes_itself(model: Any) -> bool:
    return not model.model_dump.__module__.startswith("pydantic.") or bool(model.model_config.get("json_encoders"))


def _may_hide(part: Any) -> bool:
    """Tell whether a part of an annotation decides about the JSON of its value."""
    with suppress(Exception):  # an annotation can be any object
        if isinstance(part, type):
            is_own = not is_model(part) and not part.__module__.startswith(("pydantic", "dibs."))
            return is_own and hasattr(part, "__get_pydantic_core_schema__")
        return hasattr(part, "when_used") or part.exclude is True or getattr(part, "exclude_if", None) is not None
    return False
