"""Checks the values with pydantic's types that no enqueue has compared: results, and the inputs of a flow's job.

A result is stored even if it changes, because other readers may get it right. If a part becomes another member of
its union and loses something, the job's note tells the caller. Bytes that pydantic would misread are refused, in
arguments too, because no reader could notice that. No warning shows a value or the key of a dict.
"""

from contextlib import suppress
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.functions.annotation_parts import parts_of
from dibs.functions.round_trip import ChangeReporter, is_json_value
from dibs.functions.secret_arguments import describe_secrets
from dibs.functions.unions import describe_rival, has_choice
from dibs.model import codec
from dibs.model.serialization.encrypted import has_secret
from dibs.model.serialization.pydantic_bytes import advise_on_invalid, describe_misread, find_bytes
from dibs.text import notices

#: The start of that note. Stored notes have it, so it must not change.
_SWAPPED = "The result changes its class: "


class ArrivalCheck:
    """Checks the result of a task, or one of its parameters. `subject` begins the messages."""

    def __init__(self, subject: str, name: str, hint: Any, decoder: msgspec.json.Decoder[Any]) -> None:
        self._subject = subject
        self._name = name
        self._hint = hint
        self._decoder = decoder
        self._changes = ChangeReporter({name: decoder.type}, {name: hint}, hides_keys=True)
        self.has_choice = has_choice(hint)
        self._has_warned_reader = False
        self._has_warned_of_secret = False
        #: `write_model` has already checked that these classes read their own JSON.
        self._models = {part for part in parts_of(hint) if isinstance(part, type) and hasattr(part, "model_fields")}

    def describe_bytes(self, value: Any, *, is_enforced: bool) -> str:
        """Return the cause and the fix if pydantic would misread the bytes in a value that has JSON, or else ""."""
        if not any(find_bytes(value, self._models.__contains__)):
            return ""
        data = codec.ENCODER.encode(value)
        try:
            restored = self._decoder.decode(data)
        except Exception as error:  # noqa: BLE001 -- a type's own validation runs here, and may raise anything
            advice = advise_on_invalid(value, error) if is_enforced else ""
            return advice and codec.one_line(error) + advice
        with suppress(Exception):  # this is faster than the search; `==` alone may ignore a field
            if restored == value and codec.ENCODER.encode(restored) == data:
                return ""
        return describe_misread(value, restored)

    def compare_result(self, value: Any, data: bytes) -> tuple[str | None, str | None]:
        """Return the worker's warning if the result changes in a new way, and the job's note."""
        if not self.has_choice and is_json_value(value):
            return None, None  # it has no class to lose, and validators may have side effects
        with suppress(Exception):  # the caller gets the error for a result that does not fit
            restored = self._decoder.decode(data)
            warning, swap = self._changes.describe_result(self._name, value, restored)
            if not (warning or self._has_warned_of_secret) and has_secret(data):
                warning = describe_secrets(value, restored)
                self._has_warned_of_secret = warning is not None
            return warning, _SWAPPED + swap if swap and value != restored else None
        return None, None

    def check_result(self, value: Any, data: bytes, note: str | None) -> None:
        """Raise `BadArguments` if both the worker and this annotation show a wrong class. Warn if only one does."""
        swap = note.removeprefix(_SWAPPED) if note and note.startswith(_SWAPPED) else None
        rival = self.has_choice and describe_rival(self._name, self._hint, value, data, counts_ties=bool(swap))
        if swap and rival:
            raise BadArguments(swap)
        self._warn_reader(swap or rival or None)

    def check_input(self, data: bytes) -> None:
        """Warn if another job's result may have become another member of this parameter's union."""
        if self.has_choice and not self._has_warned_reader:
            with suppress(Exception):  # the job's own decoding has dealt with a value that does not fit
                value = self._decoder.decode(data)
                self._warn_reader(describe_rival(self._name, self._hint, value, data, counts_ties=True))

    def _warn_reader(self, text: str | None) -> None:
        if text and not self._has_warned_reader:
            self._has_warned_reader = True
            notices.log(f"{self._subject}: {text}")
