"""Gives the decrypted JSON of a secret its type. No text from here shows the value."""

import functools
import inspect
import re
from collections.abc import Iterable
from contextlib import suppress
from types import GenericAlias, NoneType
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.functions.annotations import describe_misfit, with_pydantic
from dibs.functions.round_trip import ChangeReporter
from dibs.model import codec
from dibs.model.serialization.decoders import make_decoder
from dibs.model.serialization.pydantic_values import is_from_pydantic


def restore(data: bytes, hint: Any) -> tuple[Any, str]:
    """Return decrypted JSON as the annotation says and "", or else None and why it does not fit, without its data."""
    try:
        return _decoder_of(hint).decode(data), ""
    except Exception as error:  # noqa: BLE001 -- a type's own validation runs here, and may raise anything
        try:
            misfit = describe_misfit(hint, codec.decode(data), error, is_private=True)
        except msgspec.DecodeError, UnicodeDecodeError, BadArguments:
            return None, "is not JSON. A program in another language must encrypt the JSON of the value"
        return None, f"is annotated Secret[{inspect.formatannotation(hint)}], but {misfit}{_name_missing(error)}"


def _name_missing(error: Exception) -> str:
    """Name a required field that the value lacks, as after a deployment. Its name is from the annotation."""
    invalid: Any = error.__cause__ and error.__cause__.__cause__
    if is_from_pydantic(type(invalid)) and hasattr(invalid, "errors"):
        names = [each["loc"][-1] for each in invalid.errors() if each["type"] == "missing"]
    else:
        names = [] if error.__cause__ else re.findall(r"^Object missing required field `(\w+)`", str(error))
    return f". The field {names[0]!r} is missing" if names else ""


def _decoder_of(hint: Any) -> msgspec.json.Decoder[Any]:
    try:
        return _make_decoder(hint)
    except TypeError:  # an annotation need not be hashable
        return _make_decoder.__wrapped__(hint)


@functools.lru_cache(256)
def _make_decoder(hint: Any) -> msgspec.json.Decoder[Any]:
    return make_decoder(with_pydantic(hint))


def type_of(value: Any, data: bytes) -> tuple[Any, str | None]:
    """Return the annotation by which a new secret restores its value, and how that changes the value."""
    if type(value) in codec.SCALARS:
        return type(value), None
    with suppress(RecursionError):
        restored, misfit = restore(data, hint := _annotate(value))
        if not misfit:
            return hint, describe_changes(value, restored, hint)
    return Any, describe_changes(value, restore(data, Any)[0], Any)


def describe_changes(sent: Any, received: Any, hint: Any) -> str | None:
    """Describe how a value has changed on its way through JSON."""
    hints = {"value": hint}
    return ChangeReporter(hints, hints, hides_keys=True).describe_new("value", sent, received)


def _annotate(value: Any) -> Any:
    kind = type(value)
    if kind is dict:
        return GenericAlias(dict, (_annotate_items(value), _annotate_items(value.values())))
    if kind is tuple:
        return GenericAlias(tuple, tuple(map(_annotate, value)))
    return GenericAlias(kind, _annotate_items(value)) if kind in (list, set, frozenset) else kind


def _annotate_items(items: Iterable[Any]) -> Any:
    hints = set(map(_annotate, items))
    if len(others := hints - {NoneType}) != 1:
        return Any
    return others.pop() | None if NoneType in hints else others.pop()
