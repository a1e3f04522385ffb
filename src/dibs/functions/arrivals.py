"""Checks the values with pydantic's types that no enqueue has compared: results, and the inputs of a flow's job.

A result is stored even if it changes, because other readers may get it right. If a part becomes another member of
its union and loses something, the job's note tells the caller. No text shows a value or the key of a dict.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.functions.round_trip import ChangeReporter, is_json_value
from dibs.functions.secret_arguments import describe_secrets
from dibs.functions.unions import describe_rival, has_choice
from dibs.model.serialization.encrypted import has_secret
from dibs.text import notices

#: The start of that note. Callers of other versions read it, so it must not change.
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
