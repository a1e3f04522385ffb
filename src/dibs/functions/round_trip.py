"""Compares arguments with the values that a worker will decode, and describes the changes that matter.

A conversion that an annotation asks for is no change: a str may become a date, and a tuple a list. Lost data, lost
behaviour and a type that no annotation restores are changes. The texts never show a value.
"""

import datetime as dt
import enum
import functools
from collections import deque
from collections.abc import Callable, Iterator, Mapping, MappingView
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import inspect as shapes

from dibs.functions.annotation_parts import uses_pydantic
from dibs.functions.samples import MOST_COLUMNS, has_zone_rules, pick_samples
from dibs.functions.unions import classes_at
from dibs.model.codec import SCALARS
from dibs.model.serialization.conversions import advise_on_change, advise_on_form, is_lazy_text
from dibs.model.serialization.decoders import is_decoded_as_list
from dibs.model.serialization.encrypted import is_secret
from dibs.model.serialization.numpy_scalars import from_numpy, is_numpy_scalar
from dibs.model.serialization.pydantic_values import TAG_MEMBERS
from dibs.model.serialization.text_types import OneOf, is_textual
from dibs.model.serialization.value_paths import Path, field_names, format_path

_TEXT = frozenset((str,))
_SEQUENCES = (list, tuple, set, frozenset)
_RECORDS = (shapes.StructType, shapes.DataclassType, shapes.TypedDictType, shapes.NamedTupleType)
#: The most paths at which one change of one parameter is reported. A dict may have any number of keys.
_MOST_PATHS = 5

_ANNOTATE = "Annotate each such value with its exact type, as in `when: datetime` or `amounts: dict[int, Decimal]`."
_CONVERT = "Convert the value to the annotated type, or change the annotation."
_DECLARE = "Declare the data as fields of the annotated class, or do not pass it."
_INCLUDE = "Remove exclude=True from the field, or pass its value separately."
_TAG = f"{TAG_MEMBERS}."
_ZONE = "If the task needs the zone, pass its name too; otherwise pass the time in UTC."
_RECOMPUTE = "Decoding creates the object again. Compute such values in the caller, and pass them as ordinary fields."

_field_names: Callable[[Any], tuple[str, ...] | None] = functools.lru_cache(256)(field_names)

#: The annotation of a part. None means that it has one, but that only its class knows it.
_Shape = shapes.Type | None
#: The parts of a pydantic model that has changed. Only a loose annotation lets one arrive as an unequal value.
_IN_MODEL = shapes.AnyType()


class ChangeReporter:
    """Describes the changes to the arguments of one task, each of them once.

    `hints` are the types of the decoders, which hide pydantic's parts. `declared` are the annotations themselves.
    """

    def __init__(self, hints: Mapping[str, Any], declared: Mapping[str, Any], *, hides_keys: bool) -> None:
        self._with_pydantic = {name: hint for name, hint in declared.items() if uses_pydantic(hint)}
        self._shapes = {name: _shape_of(hint) for name, hint in hints.items()}
        self._hides_keys = hides_keys
        #: The paths, without their indexes, for each parameter and change.
        self._reported: dict[tuple[str, str], set[Path]] = {}

    def describe_new(self, name: str, sent: Any, received: Any) -> str | None:
        """Describe the changes to a parameter's value that were not described before, with the way out."""
        if type(sent) is type(received) and is_json_value(sent) and sent == received:
            return None
        changes = _Comparison(self._with_pydantic.get(name)).run(sent, received, self._shapes[name])
        return self._describe(name, changes) if changes else None

    def describe_result(self, name: str, sent: Any, received: Any) -> tuple[str | None, str | None]:
        """Return the text of `describe_new`, and each time that of a harmful swap between members of a union."""
        comparison = _Comparison(self._with_pydantic.get(name))
        text = self._describe(name, comparison.run(sent, received, self._shapes[name]))
        swap = comparison.find_harmful_swap()
        if comparison.swaps and swap is None:  # a sample shows each change of a class, but not each loss
            comparison = _Comparison(self._with_pydantic.get(name), is_sampled=False)
            comparison.run(sent, received, self._shapes[name])
            swap = comparison.find_harmful_swap()
        return text, swap and f"at {format_path(name, swap[0], hides_keys=self._hides_keys)}, {swap[1]}. {_TAG}"

    def _describe(self, name: str, changes: list[tuple[Path, str, str]]) -> str | None:
        sentences, advice = [], dict[str, None]()
        for path, change, way_out in changes:
            reported = self._reported.setdefault((name, change), set())
            place = tuple(step for step in path if step[0] != "index")
            if len(reported) < _MOST_PATHS and place not in reported:
                reported.add(place)
                sentences.append(f"at {format_path(name, path, hides_keys=self._hides_keys)}, {change}")
                advice[way_out] = None
        return f"{'; '.join(sentences)}. {' '.join(advice)}" if sentences else None


def is_json_value(root: Any) -> bool:
    pending = [root]
    for value in pending:
        if type(value) is dict and _TEXT.issuperset(map(type, value)):
            value = value.values()  # noqa: PLW2901
        elif type(value) is not list:
            if type(value) in SCALARS:
                continue
            return False
        if not SCALARS.issuperset(map(type, value)):
            pending += value
    return True


class _Comparison:
    """Walks a value and its decoded copy side by side."""

    def __init__(self, hint: Any, *, is_sampled: bool = True) -> None:
        #: The annotation if pydantic restores a part of it, or else None.
        self._hint = hint
        self._is_sampled = is_sampled
        self.changes: list[tuple[Path, str, str]] = []
        #: The values that become another member of their union, with their copies, by the index of the change.
        self.swaps: dict[int, tuple[Any, Any]] = {}
        self._pending: list[tuple[Path, Any, Any, _Shape]] = []
        self._seen: set[tuple[int, int]] = set()  # a private attribute may lead back to its parent

    def run(self, sent: Any, received: Any, shape: _Shape) -> list[tuple[Path, str, str]]:
        if self._hint is not None and type(sent) in SCALARS and (received is None or type(sent) is type(received)):
            return []  # a type such as `EmailStr` asks for its normal form
        self._pending.append(((), sent, received, shape))
        for part in self._pending:
            with suppress(Exception):  # a class of the user's may raise anything, and the call itself is valid
                self._compare(*part)
        return self.changes

    def find_harmful_swap(self) -> tuple[Path, str] | None:
        """Return the first part that becomes another member of its union, and does not arrive intact."""
        for index, (path, change, way_out) in enumerate(self.changes):
            if way_out == _TAG and not (index in self.swaps and _is_intact(*self.swaps[index])):
                return path, change
        return None

    def _classes_at(self, path: Path) -> set[Any]:
        try:
            return classes_at(self._hint, self._pending[0][1], path)
        except Exception:  # noqa: BLE001 -- an annotation is an expression, and may raise anything
            return set()

    def _report_class(self, path: Path, sent: Any, received: Any, *, is_key: bool = False) -> bool:
        """Report a value that loses a class which its annotation allows. That is never a wanted conversion."""
        allowed, kind = self._classes_at((*path, ("keys", None)) if is_key else path), type(sent)
        is_member = kind in allowed or type(received) not in kind.__mro__
        if len(allowed) > 1 and is_member and not allowed.isdisjoint(kind.__mro__):
            way_out = _TAG
            self.swaps[len(self.changes)] = sent, received
        elif Any in allowed and kind in (tuple, set, frozenset, deque):
            way_out = _ANNOTATE
        else:
            return False
        change = f"of type {kind.__name__} will arrive as {type(received).__name__}"
        self.changes.append((path, f"a {'dict key' if is_key else 'value'} {change}", way_out))
        return True

    def _add(self, path: Path, step: Any, sent: Any, received: Any, shape: _Shape) -> None:
        if type(sent) is not type(received) or type(sent) not in SCALARS or sent != received:
            self._pending.append(((*path, step), sent, received, shape))

    def _compare(self, path: Path, sent: Any, received: Any, shape: _Shape) -> None:
        if type(sent) is msgspec.Raw or sent is msgspec.UNSET:
            return
        sent = str.__str__(str(sent)) if is_lazy_text(sent) else sent
        shape = _member(shape, received)
        if self._hint is not None and type(sent) is not type(received) and self._report_class(path, sent, received):
            return
        if type(sent) is not type(received) and (change := _type_change(sent, received, shape)):
            self.changes.append((path, change[0], f"{change[1]} {advise_on_change(sent, received)}".rstrip()))
            if advise_on_form(type(sent)):  # its conversion also mends its parts
                return
        if isinstance(sent, dict):
            self._compare_dict(path, sent, received, shape)
        elif isinstance(sent, _SEQUENCES):
            self._compare_items(path, sent, received, shape)
        elif (names := _field_names(type(sent))) is not None:
            self._compare_record(path, sent, received, shape, names)
        elif isinstance(sent, dt.datetime) and isinstance(received, dt.datetime) and has_zone_rules(sent):
            self.changes.append((path, "a datetime will keep its UTC offset but lose its time zone", _ZONE))
        elif type(sent) is type(received) and _has_equality(type(sent)) and _differs(sent, received):
            self.changes.append((path, "the value will be different", _RECOMPUTE))

    def _compare_items(self, path: Path, sent: Any, received: Any, shape: _Shape) -> None:
        if not isinstance(received, _SEQUENCES):
            return
        if len(sent) > len(received) and not isinstance(received, set | frozenset):
            self.changes.append((path, "some items will be lost", _CONVERT))
        elif SCALARS.issuperset(map(type, sent)) and list(sent) == list(received):
            return
        elif isinstance(received, set | frozenset):  # it has another order, so only equal items can be paired
            equal, arriving_kinds = {item: item for item in received}, set(map(type, received))
            for index, item in enumerate(sent):
                if getattr(item, "__hash__", None) and item in equal:
                    self._add(path, ("index", index), item, equal[item], _inner(shape, index))
                elif self._hint is not None and self._report_item((*path, ("index", index)), item):
                    return
                elif not is_json_value(item) and type(item) not in arriving_kinds:
                    change = f"a value of type {type(item).__name__} will arrive as another type"
                    self.changes.append((path, change, _CONVERT))
                    return
        else:
            items = list(sent)
            is_uniform = not isinstance(shape, shapes.TupleType | shapes.NamedTupleType)
            for index in pick_samples(items, received) if is_uniform and self._is_sampled else range(len(items)):
                self._add(path, ("index", index), items[index], received[index], _inner(shape, index))

    def _report_item(self, path: Path, item: Any) -> bool:
        """Report an item that is missing from the set that arrives, although its class is allowed there."""
        allowed = self._classes_at(path)
        if type(item) not in allowed or allowed == {str} or not _has_equality(type(item)):
            return False
        way_out = _TAG if len(allowed) > 1 else "Annotate and pass a list, for which the warning names the field."
        self.changes.append((path[:-1], f"an item of type {type(item).__name__} will be different", way_out))
        return True

    def _compare_dict(self, path: Path, sent: dict[Any, Any], received: Any, shape: _Shape) -> None:
        if isinstance(shape, _RECORDS):
            fields = {field.encode_name: field for field in shape.fields}
            for key, item in sent.items():
                if (field := fields.get(key)) is not None:
                    arriving = received[key] if isinstance(received, dict) else getattr(received, field.name)
                    self._add(path, ("key", key), item, arriving, field.type)
                elif key != getattr(shape, "tag_field", None):
                    self.changes.append(((*path, ("key", key)), "the item will be lost", _DECLARE))
        elif (names := _input_names(type(received))) is not None:
            lost = (key for key in sent if key not in names)  # its validators may convert the other values
            self.changes += (((*path, ("key", key)), "the item will be lost", _DECLARE) for key in lost)
        elif isinstance(received, dict):
            is_dict = isinstance(shape, shapes.DictType)
            keys, values = (shape.key_type, shape.value_type) if is_dict else (shape, shape)  # type: ignore[union-attr]
            is_complete = len(sent) == len(received)
            if not is_complete:
                self.changes.append((path, "keys that are the same in JSON will be merged", _CONVERT))
            pairs = list(received.items())
            if sent.keys() == received.keys() and list(sent) != list(received):  # an OrderedDict that was reordered
                self.changes.append((path, "the order of the keys will change", _CONVERT))
                pairs = [(key, received[key]) for key in sent]
            items = list(sent.items())
            is_sampled = self._is_sampled and len(items) > MOST_COLUMNS
            for index in pick_samples(items, pairs) if is_sampled else range(len(pairs)):
                (key, item), (arriving_key, arriving) = items[index], pairs[index]
                if type(key) is not type(arriving_key):
                    self._compare_key(path, key, arriving_key, keys)
                if is_complete:
                    self._add(path, ("key", key), item, arriving, values)

    def _compare_key(self, path: Path, sent: Any, received: Any, shape: _Shape) -> None:
        is_reported = self._hint is not None and self._report_class(path, sent, received, is_key=True)
        if not is_reported and (change := _key_change(sent, received, shape)):
            self.changes.append((path, *change))

    def _compare_record(self, path: Path, sent: Any, received: Any, shape: _Shape, names: tuple[str, ...]) -> None:
        if _field_names(type(received)) is None or (id(sent), id(received)) in self._seen:
            return
        self._seen.add((id(sent), id(received)))
        fields = {field.name: field.type for field in shape.fields} if isinstance(shape, _RECORDS) else {}
        other = _IN_MODEL if shape is _IN_MODEL or _is_changed_model(sent, received) else None
        if other is not None and (extras := getattr(received, "__pydantic_extra__", None)):
            self._pending.append((path, sent.__pydantic_extra__, extras, other))
        computed = _computed_fields(type(received))
        excluded = () if self._hint is None else _excluded_fields(sent.__class__)
        for name in (*names, *_attributes(sent, names)):
            value, step = getattr(sent, name, msgspec.UNSET), ("field", name)
            if not hasattr(received, name):
                self.changes.append(((*path, step), "the attribute will be lost", _DECLARE))
            elif name in excluded and _is_lost(value, getattr(received, name)):
                self.changes.append(((*path, step), "the value of an excluded field will be lost", _INCLUDE))
            elif name in computed or (name not in names and name[0] != "_" and _has_post_init(type(received))):
                self.changes.append(((*path, step), "__post_init__ will run again and may replace it", _RECOMPUTE))
            elif name in names or not _has_post_init(type(received)):
                self._add(path, step, value, getattr(received, name), fields.get(name, other))


def _is_intact(sent: Any, received: Any) -> bool:
    """Tell whether a copy has all the data of a value. An object may have become one of a subclass, or a dict."""
    pending, seen = [(sent, received)], set[tuple[int, int]]()
    with suppress(Exception):  # a part is missing, or a class of the user's has raised
        for value, copy in pending:
            if (id(value), id(copy)) in seen:  # a private attribute may lead back to its parent
                continue
            seen.add((id(value), id(copy)))
            if (names := _field_names(type(value))) is not None:
                if _field_names(type(copy)) is not None and not isinstance(copy, _origin_of(type(value))):
                    return False
                pending += _pair_fields(value, copy, names)
            elif isinstance(value, dict) and isinstance(copy, dict):
                pending += ((item, copy[key]) for key, item in value.items())
            elif isinstance(value, list | tuple) and isinstance(copy, type(value)):
                pending += zip(value, copy, strict=True)
            elif _is_lost(value, copy) or not (_has_equality(type(value)) or isinstance(copy, type(value))):
                return False
        return True
    return False


def _pair_fields(record: Any, copy: Any, fields: tuple[str, ...]) -> list[tuple[Any, Any]]:
    """Return each value of an object with its copy. It raises an error if a copy is missing."""
    kind: Any = type(record)
    values = {name: getattr(record, name) for name in (*fields, *_attributes(record, fields))}
    extras = getattr(record, "__pydantic_extra__", None) or {}
    if isinstance(copy, _origin_of(kind)):
        pairs = [(value, getattr(copy, name)) for name, value in values.items()]
        return pairs + [(value, copy.__pydantic_extra__[name]) for name, value in extras.items()]
    if getattr(kind, "__pydantic_root_model__", False):
        copy = {"root": copy}
    aliases = {name: field.serialization_alias for name, field in getattr(kind, "model_fields", {}).items()}
    return [(value, copy[name if name in copy else aliases[name]]) for name, value in (values | extras).items()]


def _origin_of(kind: Any) -> Any:
    """Return `Page` for pydantic's `Page[int]`, and any other class itself."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


@functools.lru_cache(256)
def _excluded_fields(kind: Any) -> frozenset[str]:
    return frozenset(name for name, field in getattr(kind, "model_fields", {}).items() if field.exclude)


def _is_lost(sent: Any, received: Any) -> bool:
    return _has_equality(type(sent)) and _differs(sent, received)


def _is_changed_model(sent: Any, received: Any) -> bool:
    if not (hasattr(sent, "__pydantic_extra__") and hasattr(received, "__pydantic_extra__")):
        return False
    if vars(sent) == vars(received) and sent.__pydantic_extra__ == received.__pydantic_extra__:  # faster than `==`
        return False
    return bool(sent.model_dump(warnings=False) != received.model_dump(warnings=False))


def _type_change(sent: Any, received: Any, shape: _Shape, role: str = "value") -> tuple[str, str] | None:
    """Describe how a value's type changes, if that matters, with the way out."""
    kind, arriving = type(sent), type(received)
    is_origin = arriving is not kind and _origin_of(arriving) is kind
    if ((builtin := from_numpy(sent)) is not sent and type(builtin) is arriving) or is_lazy_text(sent) or is_origin:
        return None
    if shape is _IN_MODEL and sent == received:
        shape = None
    is_base64 = isinstance(sent, bytes | bytearray | memoryview) and msgspec.to_builtins(sent) == received
    change = f"a {role} of type {kind.__name__} will arrive as {arriving.__name__}{' in base64' * is_base64}"
    form_advice = advise_on_form(kind)
    if _is_open(shape) or (form_advice and _is_open(getattr(shape, "value_type", None))):
        return change, form_advice or _ANNOTATE
    convert = form_advice or _CONVERT
    if isinstance(sent, str) and isinstance(received, bytes | bytearray):
        return f"a {role} of type {kind.__name__} will be decoded as base64", _CONVERT
    if kind is not arriving and (sent is None or received is None):
        return change, _CONVERT
    if type(builtin) in (*SCALARS, dict, range, deque, *_SEQUENCES) or isinstance(sent, MappingView):
        return None
    if _field_names(kind) is not None or hasattr(kind, "__missing__"):
        return change, convert
    if not isinstance(sent, enum.Enum) and isinstance(sent, (dict, str, int, float, *_SEQUENCES)):
        return (change, convert) if getattr(sent, "__dict__", None) else None
    return (change, _CONVERT) if _differs(builtin, received) else None


def _key_change(sent: Any, received: Any, shape: _Shape) -> tuple[str, str] | None:
    if type(received) is str and not (isinstance(sent, str) or is_lazy_text(sent) or _is_open(shape)):
        return f"a dict key of type {type(sent).__name__} will arrive as str", _CONVERT
    return _type_change(sent, received, shape, "dict key")


def _differs(sent: Any, received: Any) -> bool:
    return bool(sent != received and sent == sent)  # noqa: PLR0124 -- a Decimal may be NaN


def _has_equality(kind: Any) -> bool:
    """Tell whether two objects of this class can be equal. A lock or a client that each object creates cannot."""
    return kind.__eq__ is not object.__eq__


def _attributes(record: Any, fields: tuple[str, ...]) -> list[str]:
    """Return the names of the data that was set on an object besides its fields."""
    return [
        name
        for name in (*getattr(record, "__dict__", ()), *(getattr(record, "__pydantic_private__", None) or ()))
        if name not in fields
        and not name.startswith("__")
        and not hasattr(getattr(type(record), name, None), "__get__")  # a cached property is computed again
    ]


def _input_names(kind: Any) -> set[str] | None:
    """Return the keys that a pydantic model reads; None for another class, or if any key may count."""
    if not hasattr(kind, "__pydantic_decorators__") or not hasattr(kind, "model_fields"):
        return None
    aliases = [field.validation_alias or name for name, field in kind.model_fields.items()]
    if (
        kind.__pydantic_root_model__
        or kind.__pydantic_decorators__.model_validators
        or kind.model_config.get("extra") == "allow"
        or not _TEXT.issuperset(map(type, aliases))
    ):
        return None
    return {*kind.model_fields, *aliases}


def _has_post_init(kind: type) -> bool:
    return hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")


def _computed_fields(kind: type) -> frozenset[str]:
    """Return the fields with `init=False` of a class that computes values after its `__init__`."""
    if not _has_post_init(kind):
        return frozenset()
    fields = [*getattr(kind, "__dataclass_fields__", {}).values(), *getattr(kind, "__attrs_attrs__", ())]
    return frozenset(field.name for field in fields if not field.init)


def find_unknown_class(hint: Any) -> str | None:
    """Return the name of a class in an annotation that no JSON value can be decoded to."""
    pending, seen = [_shape_of(hint)], set[int]()
    for shape in pending:
        if isinstance(shape, shapes.CustomType):
            kind: Any = shape.cls
            is_known = kind is object or hasattr(kind, "model_validate_json") or is_decoded_as_list(kind)
            if not (is_known or is_textual(kind) or is_numpy_scalar(kind) or is_secret(kind)):
                return str(getattr(kind, "__qualname__", kind))
        elif shape is not None and id(shape) not in seen:  # a type may contain itself
            seen.add(id(shape))
            pending += _inner_shapes(shape)
    return None


def _shape_of(hint: Any) -> _Shape:
    try:
        return shapes.type_info(hint)
    except Exception:  # noqa: BLE001 -- the decoder accepted the annotation, so the task works without its shape
        return None


def _is_open(shape: _Shape) -> bool:
    if isinstance(shape, shapes.CustomType):
        kind: Any = shape.cls
        return kind is object or (OneOf in getattr(kind, "__mro__", ()) and str in kind.members)
    return isinstance(shape, shapes.AnyType)


def _inner_shapes(shape: shapes.Type) -> Iterator[shapes.Type]:
    if isinstance(shape, _RECORDS):
        yield from (field.type for field in shape.fields)
    for part in msgspec.structs.astuple(shape):
        yield from (each for each in (part if isinstance(part, tuple) else (part,)) if isinstance(each, shapes.Type))


def _member(shape: _Shape, received: Any) -> _Shape:
    """Return the annotation by which a value was decoded: of a union, the member that fits it."""
    if isinstance(shape, shapes.Metadata):
        return _member(shape.type, received)
    if not isinstance(shape, shapes.UnionType):
        return shape
    members = [_member(member, received) for member in shape.types]
    for member in members:
        if isinstance(member, _RECORDS) and getattr(member.cls, "__origin__", member.cls) is type(received):
            return member
    kinds: tuple[type, ...] = ()
    if isinstance(received, dict):
        kinds = (shapes.DictType, shapes.TypedDictType)
    elif isinstance(received, _SEQUENCES):
        kinds = (shapes.CollectionType, shapes.TupleType)
    return next((member for member in members if isinstance(member, kinds) or _is_open(member)), None)


def _inner(shape: _Shape, index: int) -> _Shape:
    """Return the annotation of an item of a sequence."""
    if isinstance(shape, shapes.CollectionType):
        return shape.item_type
    if isinstance(shape, shapes.TupleType):
        return shape.item_types[index]
    if isinstance(shape, shapes.NamedTupleType):
        return shape.fields[index].type
    return shape if _is_open(shape) else None
