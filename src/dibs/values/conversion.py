"""Checks a value against its annotation, and converts the parts that have another type, such as a tuple for a list.

A conversion that would lose something is refused. The parts that the annotation leaves open stay as they are. A model
answers for its own fields: an SDK builds its models without validation, and they must arrive as they were built.
"""

import copy
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec import UNSET

from dibs.model import codec
from dibs.model.codec import SCALARS, Unwritten, one_line
from dibs.model.serialization.encrypted import ANNOTATE, is_secret
from dibs.model.serialization.pydantic_values import describe_invalid
from dibs.model.serialization.records import OTHERS, Layout, layout_of
from dibs.model.serialization.value_paths import walk
from dibs.values.classes import is_same_class, name_of
from dibs.values.columns import Column, flatten, is_identical, map_groups, unflatten, values_in
from dibs.values.hidden_fields import refuse_hidden
from dibs.values.lost_fields import refuse_lost
from dibs.values.plain_json import write_plain
from dibs.values.refusals import Misfit, Refusal, Unknown, Unsendable
from dibs.values.restoring import ENDED, Foreign, refuse_foreign
from dibs.values.shapes import Member, Shape, required_keys
from dibs.values.standard_types import LEAVES, MAPPINGS, SEQUENCES, as_standard, make_container, refill

_BINARY = (bytes, bytearray)
_CONTAINERS = SEQUENCES | MAPPINGS


class Conversion:
    """Conforms one value. Its methods return the same list if no item has changed.

    Args:
        decode: takes a decoder and JSON.
        is_json: the value is another program's JSON, in which a text may stand for bytes.
    """

    def __init__(self, decode: Callable[..., Any] = msgspec.json.Decoder.decode, *, is_json: bool = False) -> None:
        self._decode = decode
        self._is_json = is_json
        #: The `id` of each record that was decoded from plain JSON, as its reader will decode it.
        self.decoded: set[int] = set()
        #: Some object is of a subclass of its annotation.
        self.has_subclass = False

    def conform(self, column: Column, shape: Shape) -> Column:
        """Return the values as the annotation asks for them, or raise `Refusal`."""
        if shape.is_open or shape.sure.issuperset(map(type, column)):
            return column
        return map_groups(partial(self._conform_alike, shape), column, list(map(type, column)))

    def _conform_alike(self, shape: Shape, column: Column) -> Column:
        kind = type(column[0])
        if kind in shape.sure or issubclass(kind, Unwritten) or column[0] is UNSET:
            return column
        if members := [member for member in shape.members if member.takes(kind)]:
            return self._choose(column, members, self._look_inside)
        return self._convert(column, shape)

    def _choose(self, column: Column, members: list[Member], attempt: Callable[[Column, Member], Column]) -> Column:
        if len(members) == 1:
            return attempt(column, members[0])
        chosen = [self._choose_one([value], members, attempt) for value in column]
        return column if all(new is old for new, old in zip(chosen, column, strict=True)) else chosen

    def _choose_one(self, one: Column, members: list[Member], attempt: Callable[[Column, Member], Column]) -> Any:
        found, refusals = list[Any](), list[Refusal]()
        for member in members:
            try:
                new = attempt(one, member)
            except Misfit as refusal:
                refusals.append(refusal)
            else:
                if new is one:
                    return one[0]
                found.append(new[0])
        if len(set(map(type, found))) > 1:
            cause = f"this {type(one[0]).__name__} fits several members of its union. Convert it to one of them"
            raise Misfit(cause, one[0])
        if not found:
            raise refusals[0]
        return found[0]

    def _look_inside(self, column: Column, member: Member) -> Column:
        kind = type(column[0])
        if member.kind is Literal:
            for value in (each for each in column if each not in member.args):
                raise Misfit(f"Expected {inspect.formatannotation(member.hint)}, got another value", value)
        elif is_secret(kind):
            return [each._with(member.part(0).hint, each._fix) for each in column]  # noqa: SLF001
        elif name_of(kind) == ENDED:
            return [self._conform_ended(each, member) for each in column]
        elif (layout := layout_of(kind)) is not None:
            self.has_subclass |= not is_same_class(kind, member.kind)
            column = column if layout.is_model else self._conform_fields(column, member, layout)
        elif kind in SEQUENCES and member.concrete in SEQUENCES:
            column = self._conform_items(column, member)
        elif kind in MAPPINGS and member.concrete in MAPPINGS:
            column = (self._conform_keyed if member.is_typed_dict else self._conform_entries)(column, member)
        for check in member.checks:
            with _as_misfit(column[0] if len(column) == 1 else None, member):
                check(column)
        return column

    def _conform_fields(self, column: Column, member: Member, layout: Layout) -> Column:
        changed = column
        for name in layout.defaults:
            if not (shape := member.field(name, layout.kind)).is_open:
                parts = layout.read(column, name)
                if (new := self.conform(parts, shape)) is not parts:
                    changed = layout.write(list(map(copy.copy, column)) if changed is column else changed, name, new)
        return changed

    def _conform_ended(self, ended: Any, member: Member) -> Any:
        """A cleanup must run, even if it lacks the class of a result that it may never read."""
        try:
            kept = self.conform(list(ended._kept), member.part(0))  # noqa: SLF001 -- not public
            refuse_foreign(kept)
        except Unknown as refusal:
            return msgspec.structs.replace(ended, _kept=(), _detail=f"Its result cannot be decoded: {refusal}.")
        return msgspec.structs.replace(ended, _kept=tuple(kept))

    def _conform_items(self, column: Column, member: Member) -> Column:
        items = flatten(column)
        if member.kind is not tuple or not member.args or member.args[-1] is ...:
            new = self.conform(items, member.part(0))
        else:
            size, new = len(member.args), items
            for value in (each for each in column if len(each) != size):
                raise Misfit(f"Expected `array` of length {size}", value)
            for place in range(size):
                if (changed := self.conform(parts := items[place::size], member.part(place))) is not parts:
                    new = items.copy() if new is items else new
                    new[place::size] = changed
        return column if new is items else list(map(refill, column, unflatten(new, column)))

    def _conform_entries(self, column: Column, member: Member) -> Column:
        keys, values = flatten(column), values_in(column)
        new_keys, new_values = self._conform_keys(keys, member.part(0)), self.conform(values, member.part(1))
        if new_keys is keys and new_values is values:
            return column
        contents = list(map(dict, unflatten(zip(new_keys, new_values, strict=True), column)))
        for old in (old for old, new in zip(column, contents, strict=True) if len(old) != len(new)):
            raise Misfit("two of its keys would become the same", old)
        return list(map(refill, column, contents))

    def _conform_keys(self, keys: Column, shape: Shape) -> Column:
        """The keys of JSON are texts, so "7" is a form of the key 7."""
        with suppress(Misfit):
            return self.conform(keys, shape)
        converted = []
        for key in keys:
            try:
                converted += self.conform([key], shape)
            except Misfit as refusal:
                try:
                    converted += self.conform([msgspec.json.decode(key)], shape)
                except Misfit, TypeError, ValueError, msgspec.DecodeError:
                    raise Misfit(f"{refusal} as a key") from None
        return converted

    def _conform_keyed(self, column: Column, member: Member) -> Column:
        kind, changed = member.kind, column
        declared = kind.__required_keys__ | kind.__optional_keys__
        required = required_keys(kind)
        is_closed = "NoExtraItems" in repr(getattr(kind, "__extra_items__", "NoExtraItems"))
        for value in column:
            for key in required.difference(value):
                raise Misfit(f"Object missing required field `{key}`", value)
        for key in set[Any]().union(*column):
            owners = [position for position, value in enumerate(column) if key in value]
            if key not in declared and is_closed:
                raise Unknown(f"{kind.__name__} has no key {key!r:.60}", column[owners[0]])
            parts = [column[position][key] for position in owners]
            if (new := self.conform(parts, member.field(key, kind))) is not parts:
                changed = list(map(dict, column)) if changed is column else changed
                for position, part in zip(owners, new, strict=True):
                    changed[position][key] = part
        return changed

    def _convert(self, column: Column, shape: Shape) -> Column:
        first, members = column[0], shape.members
        kind = type(first)
        if kind is int and float in shape.sure and (floats := _as_floats(column)) is not None:
            return floats
        if is_secret(kind):
            raise Unsendable(ANNOTATE.removesuffix("."), first)
        if kind is Foreign:
            return self.conform([self._adopt(each, shape) for each in column], shape)
        if as_standard(first) is not first:
            return self.conform(list(map(as_standard, column)), shape)
        if layout_of(kind) is not None:
            if not any(member.concrete in MAPPINGS for member in members):
                raise _unexpected(first, shape)
            return self.conform(list(map(_as_dict, column)), shape)
        if kind is range and any(member.converts(list) for member in members):
            return self.conform(list(map(codec.to_json, column)), shape)
        fitting = [member for member in members if member.converts(kind)]
        is_decoded = shape.decoder and any(layout_of(member.kind) for member in fitting) and _is_json(column)
        if fitting and not is_decoded:
            return self._choose(column, fitting, self._convert_parts)
        if shape.decoder is None and len(members) > 1:
            return self._choose(column, members, lambda one, member: self._convert(one, member.shape))
        return self._convert_by_json(column, shape)

    def _adopt(self, foreign: Foreign, shape: Shape) -> Any:
        """An object of an unknown class still serves an annotation that asks for a standard type."""
        kinds = [member.concrete for member in shape.members]
        if not (MAPPINGS.intersection(kinds) if foreign.is_record else not any(map(layout_of, kinds))):
            refuse_foreign(foreign)
        return _as_dict(foreign) if foreign.is_record else foreign.content

    def _convert_parts(self, column: Column, member: Member) -> Column:
        if (layout := layout_of(member.kind)) is None:
            bare = list(map(dict if member.concrete in MAPPINGS else list, column))  # a list may become a set's item
            conformed = self._look_inside(bare, member)
            with _as_misfit(column[0], member):
                return [make_container(member.concrete, each) for each in conformed]
        if issubclass(member.kind, tuple):
            with _as_misfit(column[0], member):
                records = [member.kind(*each) for each in column]
            return self._conform_fields(records, member, layout)
        return [self._convert_to_record(dict(each), member, layout) for each in column]

    def _convert_to_record(self, given: dict[Any, Any], member: Member, layout: Layout) -> Any:
        kind, is_complete = layout.kind, not any(isinstance(part, Unwritten) for part in walk(given))
        if layout.is_model and is_complete:
            with suppress(Exception):  # its validators may raise anything; a converted field may satisfy them
                refuse_lost([given], [model := kind.model_validate(given)])
                return model
        if layout.tag is not None and given.get(kind.__struct_config__.tag_field, layout.tag) != layout.tag:
            raise Misfit(f"Expected the tag of {kind.__name__}", given)
        fields: dict[Any, Any] = {}
        for key, part in given.items():
            if key not in layout.by_key and not layout.is_model:
                raise Unknown(f"{kind.__name__} has no field {key!r:.60}", given)
            name = layout.by_key.get(key)
            is_kept = name is None or (layout.is_model and _is_json([part]))
            fields[key] = part if is_kept else self.conform([part], member.field(name or "", kind))[0]
        if not is_complete:  # the worker converts it
            return fields
        with _as_misfit(given, member):
            if not layout.is_model:
                return kind(**{name: part for key, part in fields.items() if (name := layout.by_key[key])})
            refuse_lost([fields], [model := kind.model_validate(fields)])
            return model

    def _convert_by_json(self, column: Column, shape: Shape) -> Column:
        if shape.decoder is None:
            raise _unexpected(column[0], shape)
        converted = []
        for value in column:
            data = write_plain(value)
            try:
                new = self._decode(shape.decoder, data)
            except Exception as error:  # a type's own validation runs here, and may raise anything
                is_text = data.startswith(b'"') and type(value) is not str
                advice = f". The value has type {type(value).__name__}. Convert it to the annotated type" * is_text
                raise Misfit(one_line(error) + advice, value) from error
            converted.append(new if self._is_json else _without_loss(value, new, shape))
        if type(column[0]) in _CONTAINERS and not self._is_json:
            refuse_lost(column if _is_json(column) else codec.decode(write_plain(column)), converted)
        self.decoded.update(id(each) for each in converted if layout_of(type(each)))
        return self._check_again(converted, shape)

    def _check_again(self, column: Column, shape: Shape) -> Column:
        """Check the constraints of decoded values, which their decoder may not know."""
        for value in column if shape.has_constraints else ():
            if any(member.takes(type(value)) for member in shape.members):
                self.conform([value], shape)
        return column


def _without_loss(value: Any, new: Any, shape: Shape) -> Any:
    kind, other = type(value), type(new)
    if other is kind:  # a type such as `AwareDatetime` only checks, but `EmailStr` asks for a normal form
        return new if kind is str else value
    if kind is int and other is float and new != value:
        return value
    if (kind in _BINARY) != (other in _BINARY) and all(each is str or each in LEAVES for each in (kind, other)):
        raise Misfit(f"{_unexpected(value, shape)}. Convert it with .encode() or .decode()", value)
    if kind is str and codec.decode(write_plain(value)) != value:
        raise Misfit(f"a text with half of a surrogate pair cannot become a {other.__name__}", value)
    is_blank = kind is str and new is None  # only a validator does this, and the annotation asks for it
    if kind in SCALARS and other in SCALARS and not is_blank and (new != value or bool in (kind, other)):
        raise _unexpected(value, shape)
    return new


def _unexpected(value: Any, shape: Shape) -> Misfit:
    names = " | ".join(str(getattr(member.kind, "__name__", member.kind)) for member in shape.members)
    return Misfit(f"Expected `{names or 'nothing'}`, got `{type(value).__name__}`", value)


@contextmanager
def _as_misfit(part: Any, member: Member) -> Iterator[None]:
    try:
        yield
    except Refusal, RecursionError:
        raise
    except Exception as error:  # a type's own validation runs here, and may raise anything
        cause = describe_invalid(error, member.concrete) if hasattr(error, "error_count") else one_line(error)
        raise Misfit(cause, part) from error


def _as_floats(column: Column) -> Column | None:
    with suppress(OverflowError):
        return floats if (floats := list(map(float, column))) == column else None
    return None


def _is_json(column: Column) -> bool:
    with suppress(Exception):  # see `write_plain`
        return is_identical(column, column) and is_identical(column, codec.decode(codec.ENCODER.encode(column)))
    return False


def _as_dict(value: Any) -> Any:
    """Return a value with a dict for each record. It has the keys of the JSON, and no field that is hidden there."""
    kind = type(value)
    if kind is Foreign:
        return _as_dict(value.content)
    if kind in MAPPINGS:
        return refill(value, {key: _as_dict(part) for key, part in value.items()})
    if kind in SEQUENCES or issubclass(kind, tuple):
        return refill(value, list(map(_as_dict, value))) if kind in SEQUENCES else tuple(map(_as_dict, value))
    if (layout := layout_of(kind)) is None:
        return value
    refuse_hidden([value])
    written = codec.decode(write_plain(value))
    fields = {
        place: layout.read([value], name)[0] for name, place in layout.places.items() if name not in layout.guarded
    }
    if None in fields or not isinstance(written, dict):
        return _as_dict(fields.get(None, written))
    fields |= {} if OTHERS in layout.guarded else layout.read([value], OTHERS)[0] or {}
    return {key: _as_dict(fields.get(key, part)) for key, part in written.items()}
