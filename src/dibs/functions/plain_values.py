"""Finds a plain value where the annotation is `Secret`, in a value that is not decoded before it is stored.

Those are results, and arguments with a placeholder. Their other parts need not fit their annotations.
"""

from collections.abc import Iterable
from itertools import repeat
from typing import Any

from msgspec import inspect as shapes

from dibs.errors import BadArguments
from dibs.model import codec
from dibs.model.serialization.decoders import from_json, make_decoder
from dibs.model.serialization.encrypted import NotEncrypted

_PLACEHOLDER = "dibs-placeholder"


def refuse_plain(hint: Any, value: Any) -> None:
    """Raise `BadArguments` if the value is plain where its annotation has a `Secret`."""
    try:
        root = shapes.type_info(make_decoder(hint).type)
    except Exception as error:  # noqa: BLE001 -- see `make_decoder`
        raise BadArguments(f"Its annotation has a Secret, but does not work: {codec.one_line(error)}.") from None
    pending = [(root, codec.decode(codec.encode_with(value, lambda _: _PLACEHOLDER)))]
    for shape, part in pending:
        if not isinstance(shape, shapes.CustomType):
            pending += _annotate_parts(shape, part)
        elif part != _PLACEHOLDER and (refusal := _describe_plain(shape.cls, part)):
            raise BadArguments(f"{refusal}.")


def _describe_plain(kind: type, value: Any) -> str:
    try:
        from_json(kind, value)
    except Exception as error:  # noqa: BLE001 -- a type's own validation runs here, and may raise anything
        return str(error) if isinstance(error, NotEncrypted) else ""
    return ""


def _annotate_parts(shape: shapes.Type, value: Any) -> Iterable[tuple[shapes.Type, Any]]:
    """Return the parts of a JSON value, each with its annotation."""
    parts: Iterable[tuple[shapes.Type, Any]] = ()
    match shape, value:
        case shapes.Metadata(), _:
            parts = [(shape.type, value)]
        case shapes.UnionType(), _ if value is not None:
            parts = [(member, value) for member in shape.types if _may_be(member, value)]
        case shapes.DictType(), dict():
            parts = zip(repeat(shape.value_type), value.values())
        case shapes.CollectionType(), list():
            parts = zip(repeat(shape.item_type), value)
        case shapes.TupleType(), list():
            parts = zip(shape.item_types, value, strict=False)
        case _, dict():
            fields = getattr(shape, "fields", ())
            parts = [(field.type, value[field.encode_name]) for field in fields if field.encode_name in value]
        case _, list():
            items = value[getattr(shape, "tag_field", None) is not None :]
            parts = zip([field.type for field in getattr(shape, "fields", ())], items, strict=False)
    return parts


def _may_be(member: shapes.Type, value: Any) -> bool:
    if not isinstance(member, shapes.StructType) or member.tag_field is None:
        return True
    if isinstance(value, dict):
        return bool(value.get(member.tag_field, member.tag) == member.tag)
    return isinstance(value, list) and value[:1] == [member.tag]
