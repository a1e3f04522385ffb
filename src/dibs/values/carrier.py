"""Writes and reads the values of one annotation. A value is its plain JSON and its fixes, which may be b"".

The modules that plain JSON does not need are imported on demand.
"""

import enum
import typing
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from dibs.model import codec
from dibs.model.codec import ENCODER, SCALARS, HasPlaceholder, one_line
from dibs.model.serialization.decoders import make_decoder
from dibs.model.serialization.encrypted import WRAP, NotEncrypted, is_secret
from dibs.model.serialization.pydantic_values import direct_codec
from dibs.model.stored_values import CHECKED, Fixes, read_fixes
from dibs.process.lazy_property import LazyProperty
from dibs.values.columns import Column, is_identical
from dibs.values.plain_json import Encode, write_plain
from dibs.values.refusals import Misfit, Refusal, Unknown, Unsendable, refusing
lazy from dibs.model.serialization.annotation_parts import has_fields, is_model, parts_of
lazy from dibs.model.serialization.constraints import has_constraints
lazy from dibs.model.serialization.records import origin_of
lazy from dibs.values.classes import Classes
lazy from dibs.values.comparison import Comparison
lazy from dibs.values.conversion import Conversion
lazy from dibs.values.decoders import decoder_of
lazy from dibs.values.lost_fields import refuse_lost
lazy from dibs.values.restoring import Fix, Restorer, refuse_foreign
lazy from dibs.values.shapes import Shape
lazy from dibs.values.small_models import MOST_BYTES, find_unset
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
        self.has_records = not self.is_loose and any(map(has_fields, parts))
        #: Another version of the program may have other classes for it.
        self._has_classes = self.has_records or any(isinstance(part, enum.EnumType) for part in parts)
        self._has_models = self.has_records and any(map(is_model, parts))  # writing one may use up its iterators
        self.has_secrets = any(map(is_secret, parts))
        self._has_constraints = not self.is_loose and has_constraints(hint)
        self.decoder = make_decoder(hint) if self.is_loose else decoder_of(hint)
        self._direct = None
        with suppress(Exception):  # pydantic runs code of the types
            self._direct = direct_codec(hint) if self.has_records else None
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

    def is_ambiguous(self, kind: type) -> bool:
        """Tell whether only a fix tells this class from another one, as for a subclass."""
        return self.has_records and (self.decoder is None or origin_of(kind) not in self._classes.named)

    def write(self, value: Any, *, may_be_unread: bool = False, for_any_reader: bool = False) -> Stored:
        """Return a value as it is stored, or raise `HasPlaceholder`.

        Args:
            may_be_unread: see `Comparison`.
            for_any_reader: a reader with another annotation must get the same value.
        """
        try:
            data = self._direct and self._direct[0](value)
        except Exception:  # noqa: BLE001 -- `write_plain` meets the same error, and deals with it
            data = None
        is_direct, data = bool(data), data or write_plain(value, ENCODER.encode, self.hint)
        try:
            back = self._direct[1](data) if self._direct else self.decoder.decode(data) if self.decoder else _FAILED
        except Exception:  # noqa: BLE001 -- a type's own validation runs here; `Conversion` tells why it has failed
            back = _FAILED
        is_plain = not (is_direct or self._has_constraints) and is_identical(value, back)
        if is_plain and (self.is_loose or not for_any_reader):
            return data, CHECKED if self.has_records else b""
        is_small = is_direct and len(data) <= MOST_BYTES and not (for_any_reader or self._has_constraints)
        if is_small and (unset := find_unset(value, back)) is not None:
            return data, ENCODER.encode({"typed": unset}) if unset else CHECKED
        with refusing(Unsendable):
            conversion = Conversion()
            wanted = [value] if is_direct else conversion.conform([value], self.shape)
            typed = untyped = None
            compare = partial(Comparison, self._classes, ENCODER.encode, may_be_unread=may_be_unread)
            if back is not _FAILED and not conversion.has_subclass:  # a fix would have to repeat such an object
                typed = compare(conversion.decoded).find_fix(wanted, [back])
            if typed is None or (for_any_reader and not self.is_loose):
                untyped = compare().find_fix(wanted, [codec.decode(data)])
        if self.has_secrets and not may_be_unread:
            _check_secrets(wanted)
        return data, self._encode_fixes(typed, untyped)

    def _encode_fixes(self, typed: Fix | None, untyped: Fix | None) -> bytes:
        if self.is_loose and typed:  # this serves an annotation that a deployment makes more exact
            typed, untyped = None, typed
        if not (typed or untyped) and (typed is not None or self.decoder is None):
            return CHECKED if self.has_records else b""
        return ENCODER.encode({key: fix for key, fix in (("typed", typed), ("untyped", untyped)) if fix is not None})

    def write_untyped(
        self, value: Any, encode: Encode = ENCODER.encode, *, is_checked: bool, may_be_unread: bool
    ) -> Stored:
        """Do as `write` for a value that the annotation cannot decode: one with placeholders, or one that misfits."""
        data = write_plain(value, encode, self.hint)
        with refusing(Unsendable):
            wanted = self._conform_around(value) if is_checked else [value]
            fix = Comparison(self._classes, encode, may_be_unread=may_be_unread).find_fix(
                wanted, [codec.decode(data)]
            )
        if self.has_secrets and not may_be_unread:
            _check_secrets(wanted)
        return data, ENCODER.encode({"untyped": fix})

    def _conform_around(self, value: Any) -> Column:
        try:
            return Conversion().conform([value], self.shape)
        except HasPlaceholder:  # only the whole JSON can be converted, so the reader does that
            if self.has_secrets:
                raise Misfit(WRAP) from None
            return [value]

    def read(self, data: bytes | msgspec.Raw, fixes: bytes) -> Any:
        """Return a stored value. Without fixes, it may be from an earlier release or from another program."""
        try:
            if self.decoder is not None and self.is_simple and not (fixes or self.has_secrets):
                return self.decoder.decode(data)
            steps = read_fixes(fixes) if fixes else Fixes()
            if self.decoder is None or (steps.untyped and not steps.typed):
                return self._read_untyped(data, steps.untyped or steps.typed, is_json=not fixes)
            return self._read_typed(data, steps.typed, is_checked=bool(fixes))
        except Refusal:
            raise
        except Exception as error:  # the code of a class runs here, and may raise anything
            raise Misfit(one_line(error)) from error

    def _read_typed(self, data: bytes | msgspec.Raw, fix: msgspec.Raw, *, is_checked: bool) -> Any:
        try:
            column = [self._decode(data)]
            may_have_lost = is_checked and self.has_records and not self._writes(column[0], data)
            if fix:
                restorer = Restorer(self._classes.find)
                column = restorer.apply(column, codec.decode(fix))
                if restorer.has_foreign:
                    refuse_foreign(column)
        except Exception as error:
            if is_checked and self._has_classes:  # the writer's classes have decoded it
                raise Unknown(one_line(error)) from error
            raise
        if may_have_lost:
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
        with refusing(Misfit):
            value, fix = codec.decode(data), read_fixes(fixes).untyped if fixes else None
            restorer = Restorer(self._classes.find, is_lenient=True)
            return restorer.apply([value], codec.decode(fix))[0] if fix else value

    def _writes(self, value: Any, data: bytes | msgspec.Raw) -> bool:
        """Tell whether a decoded value has all of its JSON. This is much faster than the search for a lost key."""
        with suppress(Exception):  # see `write_plain`
            written = self._direct[0](value) if self._direct else None if self._has_models else ENCODER.encode(value)
            return written == bytes(data)
        return False

    def _decode(self, data: bytes | msgspec.Raw) -> Any:
        try:
            if self._direct is not None:
                return self._direct[1](bytes(data))
        except ValueError:  # the error of the other decoder shows no data
            pass
        return self._decode_stored(self.decoder, data)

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
