"""Applies a fix to decoded JSON. A fix is a list of steps, and each step turns one column into another:

    ["at", POSITIONS, FIX], ["every", START, STOP, STEP, FIX]   only for some values of the column
    ["items", FIX], ["entries", KEYS, VALUES], ["field", NAME, FIX]   for the parts of all values, as one column
    ["is", VALUES]   other JSON values; the plain JSON lacks what is needed
    ["Decimal"], ["tuple"], ["deque", MAXLEN], …   the standard type, and ["zone", NAME, FOLD] for a time
    ["member", CLASS, BY_NAME]   a member of an enum, or a sentinel
    ["object", CLASS, {FIELD: [PLACE, FIX]}, FIX]   a record that is built from these parts, without validation
    ["as", CLASS, FIX]   the JSON as that class decodes it, and ["foreign", CLASS] if only its base is known
    ["unset", FIELDS, OTHER_FIELDS]   takes fields from `model_fields_set`, and adds others
    ["absent"]   a field without a value, and ["sealed", TOKENS] for the encrypted fix of each secret
    ["output", FIX, …], ["ended", FIX, …]   the result of another job, with one fix for each value

Stored jobs have these steps, so their meaning must not change.
"""

import enum
from collections.abc import Callable
from itertools import repeat
from typing import Any

from msgspec import UNSET

from dibs.model.codec import ENCODER
from dibs.model.serialization.records import OTHERS, layout_of
from dibs.model.serialization.value_paths import walk
from dibs.values.columns import Column, flatten, put, take, unflatten, values_in
from dibs.values.decoders import decoder_of
from dibs.values.refusals import Misfit, Unknown
from dibs.values.standard_types import (
    CONTAINERS,
    LEAVES,
    MAPPINGS,
    SEQUENCES,
    SURROGATES,
    VIEWS,
    make_container,
    refill,
    with_zone,
)

Fix = list[Any]
#: The name of `dibs.Ended` in a fix.
ENDED = "dibs.job:Ended"
_LEAVES = {leaf.name: (kind, leaf.read) for kind, leaf in (*LEAVES.items(), (None, SURROGATES))}


class Foreign:
    """Stands for an object whose class the reader lacks. `content` has its fields, or the value of its base."""

    __slots__ = ("content", "is_record", "name")

    def __init__(self, name: str, content: Any, *, is_record: bool) -> None:
        self.name, self.content, self.is_record = name, content, is_record


def refuse_foreign(value: Any) -> None:
    """Raise `Unknown` if a value has an object whose class the reader lacks."""
    for part in walk(value):
        if type(part) is Foreign:
            name = part.name.replace(":", ".")
            what = "that class or a base class, which must be imported" if part.is_record else "its standard type"
            raise Unknown(f"it has a {name:.200}. Annotate it with {what}")


class Restorer:
    """Applies the fixes of one value. It may raise anything, because any program can write a fix.

    Args:
        find: see `Classes.find`.
        is_lenient: an object of an unknown class arrives as its content, not as a `Foreign`.
    """

    def __init__(self, find: Callable[[str], tuple[Any, Any] | None], *, is_lenient: bool = False) -> None:
        self._find = find
        self._is_lenient = is_lenient
        self.has_foreign = False

    def apply(self, column: Column, fix: Fix) -> Column:
        """Return the restored values. This may change the column and its records."""
        for step in fix:
            column = self._apply_to_parts(column, step) or self._apply_to_values(column, step)
        return column

    def _apply_to_parts(self, column: Column, step: Any) -> Column | None:
        match step:
            case ["at", positions, fix]:
                put(column, positions, self.apply(take(column, positions), fix))
            case ["every", start, stop, distance, fix]:
                column[start:stop:distance] = self.apply(column[start:stop:distance], fix)
            case ["items", fix] if SEQUENCES.issuperset(map(type, column)):
                return list(map(refill, column, unflatten(self.apply(flatten(column), fix), column)))
            case ["entries", of_keys, of_values] if MAPPINGS.issuperset(map(type, column)):
                keys, values = self.apply(flatten(column), of_keys), self.apply(values_in(column), of_values)
                return list(map(refill, column, map(dict, unflatten(zip(keys, values, strict=True), column))))
            case ["field", name, fix] if layout := layout_of(type(column[0])):
                if name not in layout.defaults and name != OTHERS:
                    raise Unknown(f"{layout.kind.__name__} has no field {name!r:.60}")
                return layout.write(column, name, self.apply(layout.read(column, name), fix))
            case ["unset", removed, added]:
                for given in (each.__pydantic_fields_set__ for each in column):
                    given.difference_update(removed)
                    given.update(added)
            case _:
                return None
        return column

    def _apply_to_values(self, column: Column, step: Any) -> Column:  # noqa: C901, PLR0911, PLR0912 -- one case per step
        match step:
            case ["is", list(values)] if len(values) == len(column):
                return values
            case [name] if name in _LEAVES:
                kind, read = _LEAVES[name]
                return [each if type(each) is kind else read(each) for each in column]
            case [name, *option] if name in CONTAINERS:
                return [make_container(CONTAINERS[name], each, *option) for each in column]
            case [name] if name in VIEWS:
                return list(map(VIEWS[name], column))
            case ["zone", name, fold]:
                return list(map(with_zone, column, repeat(name), repeat(fold)))
            case ["member", name, by_name]:
                return self._find_members(column, name, by_name=by_name)
            case ["object", name, fields, fix]:
                return self._build(column, name, fields, fix)
            case ["as", name, fix]:
                if (found := self._find(name)) is None:
                    return self._as_foreign(column, name, is_record=type(column[0]) is dict)
                return self.apply(decode_as(found[1], column), fix)
            case ["foreign", name]:
                return self._as_foreign(column, name, is_record=False)
            case ["absent"]:
                return [UNSET] * len(column)
            case ["sealed", tokens]:
                return [each._with(each._hint, token) for each, token in zip(column, tokens, strict=True)]  # noqa: SLF001
            case ["output", *fixes]:
                return [self.apply([each], fix)[0] for each, fix in zip(column, fixes, strict=True)]
            case ["ended", *fixes]:
                return [self._build_ended(each, fix) for each, fix in zip(column, fixes, strict=True)]
            case _:
                raise Misfit("it was written for another annotation")

    def _find_members(self, column: Column, name: str, *, by_name: bool) -> Column:
        if (found := self._find(name)) is None:
            return self._as_foreign(column, name, is_record=False)
        kind = found[0]
        if type(kind) is sentinel:
            return [kind] * len(column)
        try:
            return list(map(enum.EnumType.__getitem__ if by_name else enum.EnumType.__call__, repeat(kind), column))
        except KeyError, ValueError:
            raise Unknown(f"{kind.__name__} lacks one of its members") from None

    def _build(self, column: Column, name: str, fields: dict[str, Any], fix: Fix) -> Column:
        places = {field: place for field, (place, _) in fields.items()}
        columns = [self.apply(read_place(column, field, places), own) for field, (_, own) in fields.items()]
        rows = zip(*columns, strict=True) if columns else repeat((), len(column))
        if (found := self._find(name)) is None:
            contents = [_as_content(dict(zip(places.values(), row, strict=True))) for row in rows]
            return self._as_foreign(contents, name, is_record=type(contents[0]) is dict)
        if (layout := layout_of(found[0])) is None:
            raise Misfit(f"{name:.200} has no fields")
        takes_others = not layout.is_model or layout.kind.model_config.get("extra") == "allow"
        for field in fields.keys() - layout.defaults.keys() - ({OTHERS} if takes_others else set()):
            raise Unknown(f"{layout.kind.__name__} has no field {field or 'for extra values'!r:.60}")
        return self.apply([layout.build(dict(zip(fields, row, strict=True))) for row in rows], fix)

    def _build_ended(self, fields: dict[str, Any], fix: Fix) -> Any:
        if (found := self._find(ENDED)) is None:
            return fields
        kept = self.apply(fields["kept"], fix) if "kept" in fields else ()
        return found[0](fields["id"], fields["status"], tuple(kept), fields.get("detail", ""))

    def _as_foreign(self, column: Column, name: str, *, is_record: bool) -> Column:
        self.has_foreign |= not self._is_lenient
        return column if self._is_lenient else [Foreign(name, each, is_record=is_record) for each in column]


def read_place(column: Column, field: str, places: dict[str, Any]) -> Column:
    """Return the part of each JSON value from which a field starts. It is None where that is missing."""
    place = places[field]
    if field == OTHERS:
        taken = set(places.values())
        return [{k: v for k, v in each.items() if k not in taken} if type(each) is dict else None for each in column]
    if place is None:
        return column.copy()
    if type(place) is int:
        return [each[place] if type(each) is list and place < len(each) else None for each in column]
    return [each.get(place) if type(each) is dict else None for each in column]


def decode_as(hint: Any, column: Column) -> Column:
    """Return JSON values as an annotation decodes them. It may raise anything."""
    if (decoder := decoder_of(hint)) is None:
        raise Misfit("JSON does not tell its type")
    return list(map(decoder.decode, map(ENCODER.encode, column)))


def _as_content(parts: dict[Any, Any]) -> Any:
    """Return the fields of a record, by their places, in the form of its JSON."""
    others = parts.pop(OTHERS, None) or {}
    if None in parts or 0 in parts:
        return parts[None] if None in parts else tuple(parts.values())
    return {place: part for place, part in parts.items() if part is not UNSET} | others
