"""Writes and reads the values of one annotation. A value is its plain JSON and its fixes, which may be b"".

The modules that plain JSON does not need are imported on demand.
"""

import enum
import typing
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from dibs.model import codec
from dibs.model.codec import ENCODER, SCALARS, one_line
from dibs.model.serialization.decoders import make_decoder
from dibs.model.serialization.encrypted import NotEncrypted, is_secret
from dibs.model.stored_values import CHECKED, Fixes, read_fixes
from dibs.process.lazy_property import LazyProperty
from dibs.values.columns import Column, is_identical
from dibs.values.plain_json import Encode, write_plain
from dibs.values.refusals import Misfit, Refusal, Unknown, Unsendable
lazy from dibs.model.serialization.annotation_parts import has_fields, parts_of
lazy from dibs.model.serialization.constraints import has_constraints
lazy from dibs.values.classes import Classes
lazy from dibs.values.comparison import Comparison
lazy from dibs.values.conversion import Conversion
lazy from dibs.values.decoders import decoder_of, speed_up
lazy from dibs.values.lost_fields import refuse_lost
lazy from dibs.values.restoring import Fix, Restorer, refuse_foreign
lazy from dibs.values.shapes import Shape
lazy from dibs.values.stored_secrets import decode_encrypting

#: The JSON of a value, and its fixes.
Stored = tuple[bytes, bytes]
_FAILED = object()


class Carrier:
    """Thread-safe. Its methods raise `Refusal`.

    Args:
        more: see `Classes`.
        on_plain_secret: is called if a stored plain value becomes a `Secret`, as its annotation now asks.
    """

    def __init__(
        self, hint: Any, more: Callable[[], Iterable[Any]] = tuple, on_plain_secret: Callable[[], object] = tuple
    ) -> None:
        self.hint = hint
        self._more = more
        self._on_plain_secret = on_plain_secret
        #: The annotation names only the types of JSON, so its decoder changes nothing.
        self.is_loose = _is_loose(hint)
        parts = () if self.is_loose else list(parts_of(hint))
        self.has_records = any(map(has_fields, parts))
        #: Another version of the program may have other classes for it.
        self._has_classes = self.has_records or any(isinstance(part, enum.EnumType) for part in parts)
        self.has_secrets = any(map(is_secret, parts))
        self._has_constraints = not self.is_loose and has_constraints(hint)
        self.decoder = make_decoder(hint) if self.is_loose else decoder_of(hint)
        self._decode = self.decoder and (
            speed_up(hint, self.decoder.decode) if self.has_records else self.decoder.decode
        )
        #: `decoder` alone reads a value without fixes.
        self.is_simple = self.decoder is not None and not (self.has_records or self._has_constraints)
        members = typing.get_args(hint) if typing.get_origin(hint) is typing.Union else (hint,)
        #: Values of these types need no check, unless they are NaN or have no JSON.
        self.sure = SCALARS if hint is Any else SCALARS.intersection(members if self.is_loose else ())

    @LazyProperty
    def shape(self) -> Shape:
        """What the annotation allows."""
        return Shape(self.hint)

    @LazyProperty
    def _classes(self) -> Classes:
        return Classes(self.hint, self._more)

    def write(self, value: Any, *, may_be_unread: bool = False, for_any_reader: bool = False) -> Stored:
        """Return a value as it is stored, or raise `HasPlaceholder`.

        Args:
            may_be_unread: see `Comparison`.
            for_any_reader: a reader with another annotation must get the same value.
        """
        data = write_plain(value, ENCODER.encode, self.hint)
        try:
            back = _FAILED if self._decode is None else self._decode(data)
        except Exception:  # noqa: BLE001 -- a type's own validation runs here; `Conversion` tells why it has failed
            back = _FAILED
        is_plain = not self._has_constraints and is_identical(value, back)
        if is_plain and (self.is_loose or not for_any_reader):
            return data, CHECKED if self.has_records else b""
        try:
            conversion = Conversion(msgspec.json.Decoder.decode)
            wanted = conversion.conform([value], self.shape)
            typed = untyped = None
            if back is not _FAILED and not conversion.has_subclass:  # a fix would have to repeat such an object
                comparison = Comparison(
                    self._classes, ENCODER.encode, conversion.decoded, may_be_unread=may_be_unread
                )
                typed = comparison.find_fix(wanted, [back])
            if typed is None or (for_any_reader and not self.is_loose):
                untyped = self._describe(wanted, data, ENCODER.encode, may_be_unread=may_be_unread)
        except Exception as error:  # noqa: BLE001 -- the code of a class runs here, and may raise anything
            raise _as_refusal(error, Unsendable) from error.__cause__
        if self.has_secrets and not may_be_unread:
            _check_secrets(wanted)
        return data, self._encode_fixes(typed, untyped)

    def _encode_fixes(self, typed: Fix | None, untyped: Fix | None) -> bytes:
        if self.is_loose and typed:  # this serves an annotation that a deployment makes more exact
            typed, untyped = None, typed
        if not (typed or untyped) and (typed is not None or self.decoder is None):
            return CHECKED if self.has_records else b""
        parts = {"typed": typed, "untyped": untyped}
        return ENCODER.encode({name: fix for name, fix in parts.items() if fix is not None})

    def write_untyped(
        self, value: Any, encode: Encode = ENCODER.encode, *, is_checked: bool, may_be_unread: bool
    ) -> Stored:
        """Do as `write` for a value that the annotation cannot decode: one with placeholders, or one that misfits."""
        data = write_plain(value, encode, self.hint)
        try:
            wanted = Conversion(msgspec.json.Decoder.decode).conform([value], self.shape) if is_checked else [value]
            fix = self._describe(wanted, data, encode, may_be_unread=may_be_unread)
        except Exception as error:  # noqa: BLE001 -- see `write`
            raise _as_refusal(error, Unsendable) from error.__cause__
        if self.has_secrets and not may_be_unread:
            _check_secrets(wanted)
        return data, ENCODER.encode({"untyped": fix})

    def _describe(self, column: Column, data: bytes, encode: Encode, *, may_be_unread: bool) -> Fix:
        return Comparison(self._classes, encode, may_be_unread=may_be_unread).find_fix(column, [codec.decode(data)])

    def read(self, data: bytes | msgspec.Raw, fixes: bytes) -> Any:
        """Return a stored value. Without fixes, it may be from an earlier release or from another program."""
        try:
            if self.is_simple and not fixes and not self.has_secrets:
                return self._decode(data)  # type: ignore[misc]
            steps = read_fixes(fixes) if fixes else Fixes()
            if self._decode is None or (steps.untyped and not steps.typed):
                return self._read_untyped(data, steps.untyped or steps.typed, is_json=not fixes)
            return self._read_typed(data, steps.typed, is_checked=bool(fixes))
        except Exception as error:  # noqa: BLE001 -- see `write`
            raise _as_refusal(error, Misfit) from error

    def _read_typed(self, data: bytes | msgspec.Raw, fix: msgspec.Raw, *, is_checked: bool) -> Any:
        try:
            column = [self._decode_stored(self.decoder, data) if self.has_secrets else self._decode(data)]  # type: ignore[misc]
            if fix:
                restorer = Restorer(self._classes.find)
                column = restorer.apply(column, codec.decode(fix))
                if restorer.has_foreign:
                    refuse_foreign(column)
        except Exception as error:
            if is_checked and self._has_classes:  # the writer's classes have decoded it
                raise Unknown(one_line(error)) from error
            raise
        if is_checked and self.has_records:
            refuse_lost([codec.decode(data)], column)
        if self._has_constraints:
            Conversion(self._decode_stored).conform(column, self.shape)
        return column[0]

    def _read_untyped(self, data: bytes | msgspec.Raw, fix: msgspec.Raw, *, is_json: bool) -> Any:
        restorer = Restorer(self._classes.find)
        column = restorer.apply([codec.decode(data)], codec.decode(fix) if fix else [])
        column = Conversion(self._decode_stored, is_json=is_json).conform(column, self.shape)
        if restorer.has_foreign:
            refuse_foreign(column)
        return column[0]

    def read_as_it_is(self, data: bytes | msgspec.Raw, fixes: bytes) -> Any:
        """Return a stored value whatever the annotation says. An object whose class is unknown becomes a dict."""
        try:
            value, fix = codec.decode(data), read_fixes(fixes).untyped if fixes else None
            return (
                Restorer(self._classes.find, is_lenient=True).apply([value], codec.decode(fix))[0] if fix else value
            )
        except Exception as error:  # noqa: BLE001 -- see `write`
            raise _as_refusal(error, Misfit) from error

    def _decode_stored(self, decoder: Any, data: bytes | msgspec.Raw) -> Any:
        """A stored value may be older than the `Secret` in its annotation."""
        try:
            return decoder.decode(data)
        except msgspec.ValidationError as error:
            if not isinstance(error.__cause__, NotEncrypted):
                raise
        value = decode_encrypting(decoder.type, data)
        self._on_plain_secret()
        return value


def _check_secrets(value: Any) -> None:
    """Raise `Misfit` if the content of a secret does not fit its annotation, or `SecretError` without its key."""
    for secret in codec.find_secrets(value):
        if misfit := secret._restore()[1]:  # noqa: SLF001 -- a name without an underscore would be public
            raise Misfit(f"its secret {misfit}", secret)


def _is_loose(hint: Any) -> bool:
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Union:  # msgspec takes one list and one dict
        kinds = [typing.get_origin(part) or part for part in parts]
        return kinds.count(list) < 2 and kinds.count(dict) < 2 and object not in kinds and all(map(_is_loose, parts))
    if origin is list or origin is dict:
        return (
            len(parts) == (1 if origin is list else 2) and parts[:-1] in ((), (str,), (Any,)) and _is_loose(parts[-1])
        )
    return any(hint is kind for kind in (Any, object, None, list, dict, *SCALARS))


def _as_refusal(error: Exception, kind: type[Refusal]) -> Refusal:
    return error if isinstance(error, Refusal) else kind(one_line(error))
