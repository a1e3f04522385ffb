"""The form that a button sends, and the question that may come before its action."""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from dibs.dashboard.page import BadQuery

#: The most digits of a number in a form. Times in ms have 13.
_DIGITS = 15


class Form(NamedTuple):
    """The fields of a form. A dead letter is `queue<TAB>id`, because a job id is unique only within its queue."""

    fields: Mapping[str, Sequence[str]]

    def one(self, name: str) -> str:
        """Return a field that must be there.

        Raises:
            BadQuery: it is not.
        """
        values = self.fields.get(name) or [""]
        if not values[0]:
            raise BadQuery(f"The form field {name!r} is missing.")
        return values[0]

    def optional(self, name: str) -> str:
        """Return a field, or "" if it is missing."""
        return (self.fields.get(name) or [""])[0]

    def letters(self) -> dict[str, frozenset[str]]:
        """Return the selected letters, by queue."""
        found: dict[str, set[str]] = {}
        for value in self.fields.get("letter", ()):
            queue, tab, job_id = value.partition("\t")
            if tab:
                found.setdefault(queue, set()).add(job_id)
        return {queue: frozenset(ids) for queue, ids in found.items()}

    def number(self, name: str) -> int:
        """Return a field that must be there, and a number.

        Raises:
            BadQuery: it is not.
        """
        value = self.one(name)
        if not value.isdecimal() or len(value) > _DIGITS:
            raise BadQuery(f"The form field {name!r} is not a number: {value!r:.40}.")
        return int(value)


class Confirmation(NamedTuple):
    """The question that is shown before an action."""

    text: str
    #: Fields that the answer carries besides those of the form. They record the subject of the question.
    about: Mapping[str, int | str] = MappingProxyType({})
    #: A side effect to know about before answering.
    warning: str = ""
    #: The label and the initial value of a number to enter. Without an initial value, the field may stay empty.
    number: tuple[str, float | None] | None = None
    #: The number is a duration or a rate, which may be typed with its unit.
    allows_units: bool = False
    #: Explains the number or the selection.
    hint: str = ""
    #: Says how many other jobs the action changes.
    others: str = ""
    #: False: there is nothing to confirm, and the text says why.
    is_possible: bool = True
