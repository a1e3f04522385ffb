"""Compares values with their decoded copies, and returns the fix that turns the copies into the values.

`restoring.py` lists the steps. A step starts from the copy where it can, so that a fix stays small. It knows nothing
of annotations: the values are already converted, and each one must arrive exactly as it is.
"""

import enum
from collections.abc import Callable, Container, Iterator, MappingView
from contextlib import suppress
from itertools import count, starmap
from operator import attrgetter, eq, is_, ne
from typing import Any, NoReturn

import msgspec
from msgspec import UNSET

from dibs.model import codec
from dibs.model.codec import SCALARS, Unwritten
from dibs.model.serialization.conversions import advise_on_value
from dibs.model.serialization.encrypted import ANNOTATE, Encrypted
from dibs.model.serialization.records import OTHERS, Layout, layout_of, origin_of
from dibs.values.classes import Classes, is_same_class, name_of
from dibs.values.columns import Column, flatten, group, is_identical, is_uniform, take, values_in
from dibs.values.hidden_fields import refuse_hidden, refuse_hidden_field
from dibs.values.plain_json import Encode, write_plain
from dibs.values.refusals import Refusal, Unsendable
from dibs.values.restoring import Fix, Restorer, decode_as, read_place
from dibs.values.standard_types import (
    LEAVES,
    MAPPINGS,
    SEQUENCES,
    SURROGATES,
    TIMES,
    VIEWS,
    as_standard,
    is_same_kind,
    is_stand_in,
    option_of,
    zone_of,
)
lazy from dibs.model.flows import fix_placeholder

_Compare = Callable[[Column, Column], Fix]
_BUILT_IN = SCALARS | {list, tuple, dict, set, frozenset, bytes}
#: A model keeps an object of a subclass of these in its field, such as a time of pendulum.
_FIELD_TYPES = LEAVES.keys() - SCALARS
_FIELDS_SET = attrgetter("__pydantic_fields_set__")


class Comparison:
    """Compares the parts of one value. Its methods raise `Refusal`, and the code of a class may raise anything.

    Args:
        encode: wrote the JSON.
        decoded: see `Conversion.decoded`.
        may_be_unread: a class that the annotation lacks is named all the same, and the reader decides.
    """

    def __init__(
        self, classes: Classes, encode: Encode, decoded: Container[int] = (), *, may_be_unread: bool = False
    ) -> None:
        self._classes = classes
        self._encode = encode
        self._decoded = decoded
        self._may_be_unread = may_be_unread
        #: The classes that the fix names, with the annotations that decode them.
        self.named: dict[str, tuple[Any, Any]] = {}
        #: How often a step has got data that the JSON lacks, and how often a placeholder was met.
        self._copies = self._placeholders = 0
        self._is_in_model = False
        #: The `id` of each record that `_is_same` has met, and of its copy.
        self._seen: set[tuple[int, int]] | None = None
        #: The records whose fields are being compared, and their copies. A private attribute may lead back to them.
        self._parents: list[tuple[Column, Column]] = []

    def find_fix(self, sent: Column, back: Column) -> Fix:
        """Return the steps that turn the column `back` into the column `sent`."""
        if not sent or (type(sent[0]) in _BUILT_IN and is_identical(sent, back)):
            return []
        if len(sent) == 1:
            return self._compare_alike(sent, back)
        kinds, others = list(map(type, sent)), list(map(type, back))
        if is_uniform(others):
            return self._by(kinds, self._compare_alike, sent, back)
        return self._by(
            others if is_uniform(kinds) else list(zip(kinds, others, strict=True)), self.find_fix, sent, back
        )

    def _by(self, keys: Column, compare: _Compare, sent: Column, back: Column) -> Fix:
        """Compare the values of each key together."""
        if is_uniform(keys):
            return compare(sent, back)
        fix: Fix = []
        for positions in group(keys):
            if inner := compare(take(sent, positions), take(back, positions)):
                span = range(
                    positions[0], positions[-1] + 1, positions[min(1, len(positions) - 1)] - positions[0] or 1
                )
                is_regular = len(span) == len(positions) and list(span) == positions
                fix.append(
                    ["every", span.start, span.stop, span.step, inner] if is_regular else ["at", positions, inner]
                )
        return fix

    def _compare_alike(self, sent: Column, back: Column) -> Fix:
        """Compare values of one class with copies of one class."""
        kind: Any = type(sent[0])
        if kind is TIMES["datetime"] or kind is TIMES["time"]:
            return self._by(list(map(zone_of, sent)), self._compare_times, sent, back)
        if kind in LEAVES or kind in SCALARS:
            return self._compare_leaves(sent, back)
        if kind in SEQUENCES or kind in MAPPINGS:
            return self._compare_containers(sent, back)
        if issubclass(kind, enum.Enum) or kind is sentinel:
            return self._by(list(map(is_, sent, back)), self._compare_members, sent, back)
        if (layout := layout_of(kind)) is not None:
            return self._compare_records(layout, sent, back)
        if issubclass(kind, Unwritten):
            self._placeholders += 1
            names, fixes = zip(*map(fix_placeholder, codec.decode(self._encode(sent))), strict=True)
            return self._by([*names], lambda own, parts: [[own[0], *parts]], [*names], [*fixes])
        if sent[0] is UNSET:
            return [] if back[0] is UNSET else [["absent"]]
        return [] if kind is msgspec.Raw else self._compare_others(sent, back)

    def _compare_times(self, sent: Column, back: Column) -> Fix:
        name, fold = zone_of(sent[0])
        fix = self._compare_leaves(sent, back)
        if (name or fold) and (fix or set(map(zone_of, back)) != {(name, fold)}):
            fix.append(["zone", name, fold])
        return fix

    def _compare_leaves(self, sent: Column, back: Column) -> Fix:
        kind = type(sent[0])
        if kind not in LEAVES:
            return self._by(list(map(eq, sent, back)), self._compare_scalars, sent, back)
        leaf, cast, copies = LEAVES[kind], list[Any](), back
        if type(back[0]) is not kind:
            try:
                cast, copies = [[leaf.name]], list(map(leaf.read, back))
            except Exception:  # noqa: BLE001 -- the copy can be anything
                return self._copy_leaves(sent)
        elif kind in _BUILT_IN and is_identical(sent, back):
            return []
        if (forms := list(map(leaf.write, sent))) == (others := list(map(leaf.write, copies))):
            return cast
        differs = list(map(ne, forms, others))
        return self._by(differs, lambda own, flags: self._copy_leaves(own) if flags[0] else cast, sent, differs)

    def _compare_scalars(self, sent: Column, back: Column) -> Fix:
        return [] if type(sent[0]) is type(back[0]) and sent[0] == back[0] else self._copy_leaves(sent)

    def _copy_leaves(self, sent: Column) -> Fix:
        self._copies += 1
        kind = type(sent[0])
        with suppress(UnicodeError):
            if kind in SCALARS and is_identical(sent, codec.decode(codec.ENCODER.encode(sent))):
                return [["is", sent]]
        leaf = LEAVES.get(kind, SURROGATES)
        return [["is", list(map(leaf.write, sent))], [leaf.name]]

    def _compare_members(self, sent: Column, back: Column) -> Fix:
        first = sent[0]
        if first is back[0]:
            return []
        if type(first) is sentinel:
            return self._by(
                list(map(id, sent)), lambda own, _: [["member", self._name(own[0], own[0]), False]], sent, back
            )
        name = self._name(type(first), first)
        if type(first.value) in SCALARS or isinstance(first, enum.Flag):
            return [*self.find_fix([each.value for each in sent], back), ["member", name, False]]
        self._copies += 1
        return [["is", [each.name for each in sent]], ["member", name, True]]

    def _compare_containers(self, sent: Column, back: Column) -> Fix:
        kind, other = type(sent[0]), type(back[0])
        if other not in (SEQUENCES if kind in SEQUENCES else MAPPINGS):
            return self._copy(sent)
        if (sizes := list(map(len, sent))) != (other_sizes := list(map(len, back))):
            differs = list(map(ne, sizes, other_sizes))
            return self._by(differs, self._compare_sized, sent, back)
        if other is set or other is frozenset:
            return self._by(list(map(self._is_same_set, sent, back)), self._compare_sets, sent, back)
        if kind in SEQUENCES:
            fix = [["items", inner]] if (inner := self.find_fix(flatten(sent), flatten(back))) else []
        else:
            fix = self._compare_entries(sent, back)
        if kind in _BUILT_IN:
            return fix if kind is other else [*fix, [kind.__name__]]
        if all(map(is_same_kind, sent, back)):
            return fix
        options = list(map(option_of, sent))
        return fix + self._by(options, lambda own, _: [[kind.__name__, option_of(own[0])]], sent, back)

    def _compare_sized(self, sent: Column, back: Column) -> Fix:
        return self._compare_containers(sent, back) if len(sent[0]) == len(back[0]) else self._copy(sent)

    def _is_same_set(self, sent: Any, back: Any) -> bool:
        equal = {item: item for item in back}
        return type(sent) is type(back) and sent == back and self._is_same([*sent], [equal[item] for item in sent])

    def _compare_sets(self, sent: Column, back: Column) -> Fix:
        """A decoded set has another order, so a step cannot reach its items."""
        return [] if self._is_same_set(sent[0], back[0]) else self._copy(sent)

    def _compare_entries(self, sent: Column, back: Column) -> Fix:
        keys, other_keys = flatten(sent), flatten(back)
        if type(sent[0]) is dict and keys != other_keys and {str}.issuperset(map(type, keys)):
            pairs = zip(sent, back, strict=True)  # pydantic gives a TypedDict the order of its class
            sent = [{key: own[key] for key in copy} if own.keys() == copy.keys() else own for own, copy in pairs]
            keys = flatten(sent)
        of_keys, of_values = self.find_fix(keys, other_keys), self.find_fix(values_in(sent), values_in(back))
        return [["entries", of_keys, of_values]] if of_keys or of_values else []

    def _copy(self, sent: Column) -> Fix:
        """Return a fix that has the JSON of the values, because the copies are of no use."""
        if self._seen is not None:
            raise Refusal("")
        self._copies += 1
        back = codec.decode(data := write_plain(sent, self._encode))
        if type(sent[0]) in MAPPINGS and list(map(len, sent)) != list(map(len, back)):  # such as the keys 1 and "1"
            numbered = [dict(zip(map(str, count()), each.values(), strict=False)) for each in sent]
            back = codec.decode(data := write_plain(numbered, self._encode))
        return [["is", msgspec.Raw(data)], *self.find_fix(sent, back)]

    def _compare_records(self, layout: Layout, sent: Column, back: Column) -> Fix:
        if layout.guarded and not layout.is_model and not (self._is_in_model or id(sent[0]) in self._decoded):
            refuse_hidden(sent)  # msgspec has written it, without asking pydantic
        if is_same_class(layout.kind, type(back[0])):
            return self._compare_fields(layout, sent, back)
        if self._seen is not None or layout_of(type(back[0])) is not None:
            return self._copy(sent)
        # Only its own decoding makes the private attributes of a class as the caller's constructor did.
        first, second = self._build, self._decode
        if any(layout.read_private(sent)) or getattr(layout.kind, "__pydantic_post_init__", None):
            first, second = second, first
        kind = layout.kind if layout.kind in self._classes.named else origin_of(layout.kind)
        name = self._name(kind, sent[0])
        try:
            return first(name, sent, back)
        except Refusal as refusal:
            try:
                return second(name, sent, back)
            except Refusal as other:
                raise (other if isinstance(refusal, _Undecodable) else refusal) from None

    def _compare_fields(self, layout: Layout, sent: Column, back: Column) -> Fix:
        if self._seen is not None:
            pairs = dict(zip(_pair_ids(sent, back), count(), strict=False))
            if not self._seen:
                self._seen.update(*starmap(_pair_ids, self._parents))
            new = [place for pair, place in pairs.items() if pair not in self._seen]
            self._seen.update(pairs)
            if not new:
                return []
            sent, back = take(sent, new), take(back, new)
        if self._decoded and all(id(each) in self._decoded for each in sent):
            return []
        self._parents.append((sent, back))
        try:
            return self._compare_state(layout, sent, back)
        finally:
            self._parents.pop()

    def _compare_state(self, layout: Layout, sent: Column, back: Column) -> Fix:
        private = layout.read_private(sent)
        if any(private) and not self._is_same(private, layout.read_private(back)):
            _refuse_private(sent[0])
        fix: Fix = []
        if not (layout.is_model and is_identical(list(map(vars, sent)), list(map(vars, back)))):
            for name in layout.defaults:
                if inner := self._compare_field(layout, name, sent, layout.read(back, name)):
                    fix.append(["field", name, inner])
        others, copies = layout.read(sent, OTHERS), layout.read(back, OTHERS)
        if (any(others) or any(copies)) and not self._is_same(others, copies):
            fix.append(["field", OTHERS, self._compare_field(layout, OTHERS, sent, copies)])
        return fix + self._compare_given(sent, list(map(_FIELDS_SET, back))) if layout.is_model else fix

    def _compare_field(self, layout: Layout, name: str, records: Column, back: Column) -> Fix:
        sent, copies, outer = layout.read(records, name), self._copies, self._is_in_model
        self._is_in_model = outer or layout.is_model
        try:
            fix = self.find_fix(sent, back)
        finally:
            self._is_in_model = outer
        if self._copies != copies and name in layout.guarded:
            for record, part, copy in zip(records, sent, back, strict=True):
                if part is not None and part != copy:
                    refuse_hidden_field(record, name)
        return fix

    def _compare_given(self, models: Column, back: Column) -> Fix:
        """Compare the fields that were set, which a partial update depends on."""
        if (sent := list(map(_FIELDS_SET, models))) == back:
            return []

        def compare(given: Column, read: Column) -> Fix:
            return [] if given[0] == read[0] else [["unset", sorted(read[0] - given[0]), sorted(given[0] - read[0])]]

        if is_uniform(sent) and is_uniform(back):
            return compare(sent, back)
        return self._by(list(zip(map(frozenset, sent), map(frozenset, back), strict=True)), compare, sent, back)

    def _build(self, name: str, sent: Column, back: Column) -> Fix:
        layout: Any = layout_of(type(sent[0]))
        others = layout.read(sent, OTHERS)
        places = layout.places | ({OTHERS: OTHERS} if any(others) else {})
        fields = {
            field: [place, self._compare_field(layout, field, sent, read_place(back, field, places))]
            for field, place in places.items()
        }
        names = set(layout.defaults)
        given = self._compare_given(sent, [names.union(each or ()) for each in others]) if layout.is_model else []
        fix = [["object", name, fields, given]]
        runs_code = getattr(layout.kind, "__pydantic_post_init__", None) or hasattr(layout.kind, "__post_init__")
        if any(layout.read_private(sent)) or (runs_code and not hasattr(layout.kind, "__dataclass_fields__")):
            with suppress(Exception):  # the class's own code runs here, and may raise anything
                stored = codec.decode(self._encode([back, fix]))
                if self._is_same(sent, Restorer(self.named.get).apply(*stored)):
                    return fix
            _refuse_private(sent[0])
        return fix

    def _decode(self, name: str, sent: Column, back: Column) -> Fix:
        placeholders = self._placeholders
        try:
            decoded = decode_as(self.named[name][1], back)
        except Exception:  # noqa: BLE001 -- a type's own validation runs here, and may raise anything
            decoded = []
        if decoded and all(is_same_class(type(sent[0]), kind) for kind in set(map(type, decoded))):
            fix = self.find_fix(sent, decoded)
            if placeholders == self._placeholders:
                return [["as", name, fix]]
        raise _Undecodable(
            f"JSON does not restore this {type(sent[0]).__name__}. {advise_on_value(sent[0])}", sent[0]
        )

    def _compare_others(self, sent: Column, back: Column) -> Fix:
        """Compare values that only pydantic, or the annotation of a standard type, knows."""
        first, kind, other = sent[0], type(sent[0]), type(back[0])
        if isinstance(first, Iterator):
            raise Unsendable("an iterator can be read only once. Annotate and pass a list", first)
        if kind is other and not isinstance(first, MappingView):
            for value in (own for own, copy in zip(sent, back, strict=True) if not _is_equal(own, copy)):
                _refuse_changed(value)
            tokens = [each._fix for each in sent] if isinstance(first, Encrypted) else []  # noqa: SLF001
            return [["sealed", tokens]] if any(tokens) else []
        if kind.__module__ == "builtins" and kind.__name__ in VIEWS:
            return [*self.find_fix(list(map(list, sent)), back), [kind.__name__]]
        if is_stand_in(first) or (self._is_in_model and not _FIELD_TYPES.isdisjoint(kind.__mro__)):
            return self.find_fix(list(map(as_standard, sent)), back)
        if self._seen is None and (self._may_be_unread or self._classes.has(kind)):
            if other not in _BUILT_IN:
                return self._copy(sent)
            name = self._name(kind, first)
            with suppress(_Undecodable):
                return self._decode(name, sent, back)
            if self._may_be_unread and type(as_standard(first)) is not kind:
                return [*self.find_fix(list(map(as_standard, sent)), back), ["foreign", name]]
            _refuse_changed(first)
        return _refuse_unnamed(first)

    def _name(self, kind: Any, value: Any) -> str:
        """Return the name of a class that the reader will find."""
        if not (self._may_be_unread or self._classes.has(kind)):
            _refuse_unnamed(value)
        self.named[name := name_of(kind)] = kind, self._classes.named.get(kind, kind)
        return name

    def _is_same(self, sent: Column, back: Column) -> bool:
        outer, self._seen = self._seen, set() if self._seen is None else self._seen
        copies = self._copies
        try:
            return all(map(is_, sent, back)) or not self.find_fix(sent, back)
        except Refusal:
            return False
        finally:
            self._seen, self._copies = outer, copies


class _Undecodable(Refusal):
    """The class of a value does not decode its JSON."""


def _pair_ids(sent: Column, back: Column) -> Iterator[tuple[int, int]]:
    return zip(map(id, sent), map(id, back), strict=True)


def _is_equal(sent: Any, back: Any) -> bool:
    """An object without `==`, such as a lock that its owner makes, has no value to compare."""
    kind: Any = type(sent)
    if sent is back or kind.__eq__ is object.__eq__:
        return True
    answer = sent == back
    return bool(answer.all() if type(answer).__module__ == "numpy" else answer)


def _refuse_private(record: Any) -> NoReturn:
    layout: Any = layout_of(type(record))
    names = " or ".join(layout.read_private([record])[0] or ()) or "one"
    cause = f"a private attribute of this {type(record).__name__} would be lost. Make {names} a field"
    raise Refusal(cause, record)


def _refuse_changed(value: Any) -> NoReturn:
    if hasattr(value, "get_secret_value"):
        raise Unsendable(
            "it has a secret, which pydantic does not write. If the queue may store it, pass a dict in place of the "
            "model, with the text from get_secret_value(). Otherwise wrap that dict in dibs.Secret",
            value,
        )
    standard = type(as_standard(value))
    advice = advise_on_value(value) if standard is type(value) else f"Annotate it as {standard.__name__}"
    raise Refusal(f"JSON does not restore this {type(value).__name__}. {advice}", value)


def _refuse_unnamed(value: Any) -> NoReturn:
    if hasattr(value, "get_secret_value"):
        _refuse_changed(value)
    if isinstance(value, Encrypted):
        raise Unsendable(ANNOTATE.removesuffix("."), value)
    name, standard = type(value).__name__, type(value if layout_of(type(value)) else as_standard(value))
    if standard is not type(value):
        raise Refusal(f"a {name} would arrive as a {standard.__name__}. Annotate it as {standard.__name__}", value)
    raise Refusal(f"the annotation does not name the class {name}. Name it or a base class there", value)
