"""JSON decoders for annotations, also for those that msgspec does not know."""

import types
import typing
from collections.abc import Container, Iterable, Reversible, Sized
from typing import Any

import msgspec

from dibs.model.serialization import text_types
from dibs.model.serialization.conversions import refuse_class
from dibs.model.serialization.encrypted import is_secret, read_secret
from dibs.model.serialization.numpy_scalars import is_numpy_scalar, to_numpy
from dibs.model.serialization.pydantic_values import describe_invalid, is_from_pydantic


def make_decoder(hint: Any) -> msgspec.json.Decoder[Any]:
    """Return the decoder of an annotation. It may raise anything, because msgspec runs code of the type."""
    return msgspec.json.Decoder(_simplify(hint), dec_hook=from_json)


def _simplify(hint: Any) -> Any:
    """Return the annotation with `list` for the collections that msgspec lacks, and with merged textual unions."""
    origin, given = typing.get_origin(hint), typing.get_args(hint)
    parts = [_simplify(part) for part in given]
    if is_decoded_as_list(hint):
        return types.GenericAlias(list, parts[0] if parts else Any)
    if origin in (typing.Union, types.UnionType):
        origin, parts = typing.Union, text_types.merge_members(parts)
    return hint if parts == list(given) else origin[tuple(parts)]


def is_decoded_as_list(hint: Any) -> bool:
    """Tell whether an annotation is an abstract collection that a list satisfies, and that msgspec lacks."""
    return (typing.get_origin(hint) or hint) in (Iterable, Reversible, Container, Sized)


def is_custom_known(kind: Any) -> bool:
    """Tell whether `from_json` has a form for a class."""
    is_known = kind is object or hasattr(kind, "model_validate_json") or is_decoded_as_list(kind)
    return is_known or text_types.is_textual(kind) or is_numpy_scalar(kind) or is_secret(kind)


def from_json(kind: type, value: Any) -> Any:
    """Convert a JSON value to a class that msgspec does not know."""
    if kind is object:  # as `Any` is written where that is banned
        return value
    validate = getattr(kind, "model_validate_json", None)
    if callable(validate):  # from JSON, where a strict model takes a date's text
        try:
            return validate(msgspec.json.encode(value))
        except ValueError as error:
            if not (is_from_pydantic(type(error)) and hasattr(error, "errors")):
                raise
            raise ValueError(describe_invalid(error, kind)) from error
    if text_types.is_textual(kind):
        return text_types.parse(kind, value)
    if is_secret(kind):
        return read_secret(kind, value)
    if is_numpy_scalar(kind):
        return to_numpy(kind, value)
    if is_decoded_as_list(kind):  # the field of a class, which `_simplify` does not reach
        return make_decoder(kind).decode(msgspec.json.encode(value))
    raise refuse_class(kind)
