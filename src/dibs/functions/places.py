"""A place where values travel: a parameter, a result, a checkpoint, the result of a step, or the item of a stream.

`dibs.values` has the rule for all of them. A place names itself in errors, and applies `annotations="warn"`.
"""

import copy
import inspect
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.model.codec import ENCODER, HasPlaceholder
from dibs.model.serialization.decoders import make_decoder
from dibs.model.stored_values import join, split
from dibs.text import notices
from dibs.values.carrier import Carrier, Stored
from dibs.values.plain_json import Encode, write_plain
from dibs.values.refusals import Misfit, Refusal, Unknown, Unsendable
lazy from dibs.model.serialization.value_paths import find_path
lazy from dibs.values.decoders import with_pydantic

_NOT_ENCRYPTED = (
    "is annotated with Secret, but a job has a plain value for it. It is passed as a Secret, but stays unencrypted "
    "in the broker. If it is the token of a key that this process lacks, add the key, and send it as "
    '{"dibs-secret": "ID:TOKEN"}.'
)


class CodeLacks(BadArguments):
    """A stored job has a parameter, a field, a class or a step that this process lacks. Another one may have it."""


class Place:
    """Thread-safe. Its methods raise `BadArguments`.

    Args:
        subject: begins a message, as in "Parameter 'order' of task pay".
        name: begins the path of a part, as in `order.lines[3]`.
        is_private: the keys of dicts are data, which no message may show.
        is_lenient: a value that would be refused gives only a warning, unless the annotation has a `Secret`.
        advice: sentences for a value that does not fit, with a leading space.
        more: see `Classes`.
    """

    def __init__(
        self,
        hint: Any,
        subject: str,
        name: str,
        *,
        is_private: bool = False,
        is_lenient: bool = False,
        advice: str = "",
        more: Callable[[], Iterable[Any]] = tuple,
    ) -> None:
        self.hint = hint
        self.subject = subject
        self._name = name
        self._advice = advice
        self._is_private = is_private
        self.carrier = Carrier(hint, more, lambda: self._warn_once(f"{subject} {_NOT_ENCRYPTED}", notices.log))
        self.is_lenient = is_lenient and not self.carrier.has_secrets
        #: With `is_lenient`, an annotation that only pydantic can decode is not used.
        self.is_ignored = self.is_lenient and not self.carrier.is_loose and with_pydantic(hint) is not hint
        if self.is_ignored:
            self.carrier = Carrier(Any, lambda: [hint, *more()])
        #: Has an item once the place has warned. It is a list, so that `renamed` shares it.
        self._warned: list[str] = []

    def renamed(self, subject: str, name: str) -> Place:
        """Return this place for one keyword of `**kwargs`."""
        place = copy.copy(self)
        place.subject, place._name = subject, name  # noqa: SLF001 -- of this class
        return place

    def find_problem(self) -> str | None:
        """Return why the annotation, or a part of it, has no values that can be sent."""
        return None if self.carrier.is_loose else self.find_unresolved() or self.carrier.shape.find_problem()

    def find_unresolved(self) -> str | None:
        """Return the error for a name that a class of the annotation uses, and that does not exist."""
        try:
            _ = self.carrier.decoder or make_decoder(self.hint)
        except Exception as error:  # noqa: BLE001 -- see `make_decoder`
            return str(error) if isinstance(error, NameError) else None
        return None

    def write(self, value: Any, encode: Encode | None = None) -> Stored:
        """Return a value as it is stored. `encode` writes placeholders; without it, they raise `HasPlaceholder`."""
        try:
            if encode is None:
                return self.carrier.write(value)
            return self.carrier.write_untyped(value, encode, is_checked=True, may_be_unread=False)
        except Refusal as refusal:
            error = self._explain(refusal, value)
            error.__cause__, may_pass = refusal.__cause__, self.is_lenient and not isinstance(refusal, Unsendable)
        if not may_pass:
            raise error
        stored = self._write_as_it_is(value, encode or ENCODER.encode)
        self._warn_of_misfit(str(error), notices.warn)
        return stored

    def write_result(self, value: Any, encode: Encode | None = None, *, is_input: bool = False) -> Stored:
        """Do as `write` for a task's result. One that does not fit is stored as it is, and its reader raises.

        Args:
            is_input: another job may take it, with another annotation.
        """
        carrier = self.carrier
        try:
            try:
                if encode is None:
                    return carrier.write(
                        value, may_be_unread=True, for_any_reader=is_input or not carrier.has_records
                    )
                return carrier.write_untyped(value, encode, is_checked=True, may_be_unread=True)
            except Refusal as refusal:
                if self.is_lenient and not isinstance(refusal, Unsendable):
                    return self._write_as_it_is(value, encode or ENCODER.encode)
                if carrier.has_secrets or not isinstance(refusal, Misfit):  # a plain secret must not be stored
                    raise
            return carrier.write_untyped(value, encode or ENCODER.encode, is_checked=False, may_be_unread=True)
        except Refusal as refusal:
            raise self._explain(refusal, value) from refusal.__cause__

    def _write_as_it_is(self, value: Any, encode: Encode) -> Stored:
        try:
            return self.carrier.write_untyped(value, encode, is_checked=False, may_be_unread=True)
        except Unsendable as refusal:
            raise self._explain(refusal, value) from None
        except Refusal:
            return write_plain(value, encode), b'{"untyped":[]}'

    def read(self, data: bytes | msgspec.Raw, fixes: bytes) -> Any:
        """Return a stored value, or raise `CodeLacks` or another `BadArguments`."""
        try:
            try:
                return self.carrier.read(data, fixes)
            except Misfit as refusal:
                if not self.is_lenient:
                    raise
                value = self.carrier.read_as_it_is(data, fixes)
                if self._name != "result":
                    self._warn_of_misfit(f"{self.subject}: {refusal}.", notices.log)
                return value
        except Refusal as refusal:
            kind = CodeLacks if isinstance(refusal, Unknown) else BadArguments
            raise kind(f"{self.subject}: {refusal}.{self._advice}") from refusal.__cause__

    def write_item(self, value: Any) -> bytes:
        """Return a value that a running job saves, as one string. A refusal causes no retry."""
        try:
            return join(*self.write(value))
        except HasPlaceholder:
            error = BadArguments(f"{self.subject}: The output of a prepared call cannot be saved.")
        except BadArguments as refusal:
            error = refusal
        error._is_final = True  # noqa: SLF001 -- not part of the public interface
        raise error

    def read_item(self, stored: bytes) -> Any:
        """Return a value that is stored as one string."""
        return self.read(*split(stored))

    def _explain(self, refusal: Refusal, value: Any) -> BadArguments:
        path = (
            find_path(self._name, value, refusal.part, hides_keys=self._is_private) if refusal.part is not ... else ""
        )
        verb, advice = ("", self._advice) if isinstance(refusal, Misfit) else (" can't be sent", "")
        return BadArguments(f"{self.subject}{verb}: {refusal}.{f' It is at {path}.' * bool(path)}{advice}")

    def _warn_of_misfit(self, error: str, warn: Callable[[str], object]) -> None:
        """The error of a type's own validation may show the value."""
        cause = f"{self.subject} does not fit." if self._is_private else error
        advice = f"Correct the value or its annotation, {inspect.formatannotation(self.hint)}."
        self._warn_once(f'{cause} With annotations="warn", it arrives as it is, or else as JSON. {advice}', warn)

    def _warn_once(self, text: str, warn: Callable[[str], object]) -> None:
        if not self._warned:
            warn(text)
            self._warned.append(text)  # only now, so that `-W error` refuses every such call


def read_without_annotation(stored: bytes) -> Any:
    """Return a value for a reader that lacks its annotation, or raise `BadArguments`."""
    try:
        return _UNTYPED.read_as_it_is(*split(stored))
    except Refusal as refusal:
        raise BadArguments(f"The JSON cannot be read: {refusal}.") from None


_UNTYPED = Carrier(Any)
