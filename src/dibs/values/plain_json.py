"""Writes the JSON of a value, as pages, SQL and other languages see it.

It is only close to a part that JSON lacks: NaN is null, half an emoji is U+FFFD, and a key such as None is its text.
"""

import enum
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from dibs.model.codec import ENCODER, HasPlaceholder, one_line
from dibs.model.serialization.conversions import is_job, is_prepared, refuse_value
from dibs.values.refusals import Unsendable
lazy from dibs.model.serialization.records import OTHERS, Layout, layout_of
lazy from dibs.values.decoders import write_as_annotated

#: Does as `ENCODER.encode`. It may also write placeholders.
Encode = Callable[[Any], bytes]


def write_plain(value: Any, encode: Encode = ENCODER.encode, hint: Any = Any) -> bytes:
    """Return the JSON of a value, or raise `Unsendable` or `HasPlaceholder`. The annotation may have a serializer."""
    try:
        return encode(value)
    except HasPlaceholder:
        raise
    except Exception as error:  # noqa: BLE001 -- a value's own conversion runs here, and may raise anything
        failure = error
    try:
        if not isinstance(failure, RecursionError):
            return (hint is not Any and write_as_annotated(hint, value)) or _approximate(value, encode, failure)
    except RecursionError as error:
        failure = error
    raise Unsendable(one_line(failure))


def _approximate(value: Any, encode: Encode, failure: Exception) -> bytes:
    kind: Any = type(value)
    if issubclass(kind, enum.Enum):
        return encode(value.name)
    if issubclass(kind, str) or kind is complex or kind.__module__ == "fractions":
        return encode(_as_text(value))
    if kind is sentinel or value is msgspec.UNSET:
        return b"null"
    if issubclass(kind, dict | frozendict):
        return b"{%b}" % _write_parts(list(value.items()), encode, dict)
    if issubclass(kind, list | tuple | set | frozenset | deque):
        return b"[%b]" % _write_parts(list(value), encode, list)
    layout = layout_of(kind)
    if layout is None or is_job(value) or is_prepared(value) or hasattr(value, "_sa_instance_state"):
        raise Unsendable(one_line(refuse_value(value) if is_job(value) else failure), value)
    return write_plain(_fields_of(value, layout), encode)


def _write_parts(parts: list[Any], encode: Encode, kind: Any) -> bytes:
    """Halve a container until the odd parts stand alone, so that the others are written in C."""
    with suppress(Exception):  # a single part meets the error again
        return encode(kind(parts))[1:-1]
    if middle := len(parts) // 2:
        return b"%b,%b" % (_write_parts(parts[:middle], encode, kind), _write_parts(parts[middle:], encode, kind))
    if kind is list:
        return write_plain(parts[0], encode)
    key, item = parts[0]
    content = msgspec.Raw(write_plain(item, encode))
    with suppress(Exception):
        return encode({key: content})[1:-1]
    text = write_plain(key, encode)
    return encode({_as_text(key) if text.startswith(b'"') else text.decode(): content})[1:-1]


def _as_text(value: Any) -> str:
    return str(value).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _fields_of(record: Any, layout: Layout) -> Any:
    """Return the JSON form of a record with its fields unconverted, except for those that a serializer may hide."""
    hidden = layout.guarded if layout.is_model else frozenset[str]()
    try:
        options = {"mode": "json", "by_alias": True, "warnings": False}
        written = record.model_dump(include=None if OTHERS in hidden else hidden, **options) if hidden else {}
    except Exception as error:  # noqa: BLE001 -- a serializer may raise anything, and its text may show the value
        raise Unsendable(f"a serializer of {type(record).__name__} raised {type(error).__name__}", record) from None
    if OTHERS in hidden or (hidden and None in layout.places.values()):
        return written
    parts = {place: layout.read([record], name)[0] for name, place in layout.places.items() if name not in hidden}
    if None in parts:
        return parts[None]
    if any(type(place) is int for place in parts):
        return [layout.tag] * (layout.tag is not None) + list(parts.values())
    tag = {} if layout.tag is None else {layout.kind.__struct_config__.tag_field: layout.tag}
    extra = layout.read([record], OTHERS)[0] if layout.is_model else None
    return tag | {place: part for place, part in parts.items() if part is not msgspec.UNSET} | written | (extra or {})
