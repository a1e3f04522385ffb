"""Filters as values, the same on every broker: a condition on a tag, and a selection of dead letters."""

from collections.abc import Iterable, Mapping
from typing import NoReturn

import msgspec

from dibs.errors import UsageError
from dibs.model.headers import FLOW
from dibs.model.message import Message, enqueue_time, now_ms
from dibs.outcome import DeadLetter, cause_of
lazy from dibs.model.error_groups import kind_of


class Prefix:
    """Selects the tags that begin with a text, as in `tags={"order_id": Prefix("47")}`. `Prefix("")` is any value."""

    # Neither a str nor a struct, so that no data is decoded into one, and none is stored as a job's tag.
    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    @property
    def text(self) -> str:
        """The start of the tag's value."""
        return self._text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Prefix) and other.text == self.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __repr__(self) -> str:
        return f"Prefix({self.text!r})"


#: The terms of a search, by tag name.
Terms = Mapping[str, str | Prefix]


class TagFilter(msgspec.Struct, frozen=True):
    """Matches a tag with exactly this text, or with this prefix."""

    name: str
    text: str
    is_prefix: bool = False

    def matches(self, tags: Mapping[str, str]) -> bool:
        """Tell whether one of these tags meets the condition."""
        return self.matches_text(tags.get(self.name))

    def matches_text(self, text: str | None) -> bool:
        """Tell whether a tag with this text meets the condition."""
        return text is not None and (text.startswith(self.text) if self.is_prefix else text == self.text)


def match_all(filters: Iterable[TagFilter], tags: Mapping[str, str]) -> bool:
    """Tell whether these tags meet every condition."""
    return all(each.matches(tags) for each in filters)


def without_values(filters: Iterable[TagFilter]) -> tuple[TagFilter, ...]:
    """Return the conditions whose answer reveals nothing of a private job. The id of its flow is no secret."""
    return tuple(each if each.name == FLOW else TagFilter(each.name, "", is_prefix=True) for each in filters)


def refuse_private(task: str | None, filters: Iterable[TagFilter]) -> NoReturn:
    """Refuse an action whose filters may match a private job, and cannot be compared with it."""
    names = " and ".join(each.name for each in filters if each.name != FLOW)
    raise UsageError(
        f"A private job of {task} may match, but its {names} cannot be searched here. Nothing was changed. "
        "Select such jobs by id, or add a filter on another task."
    )


def visible_tags(message: Message) -> dict[str, str]:
    """Return the tags that are shown and indexed. A private job has none."""
    return message.tags if message.headers and not message.is_private else {}


class Selection(msgspec.Struct, frozen=True, kw_only=True):
    """The dead letters that match every given field. Without fields, all of them."""

    ids: frozenset[str] | None = None
    task: str | None = None
    #: One of `Reason`, or another client's text. "" matches letters without a reason.
    reason: str | None = None
    #: In ms since 1970, exclusive. A letter without a time of death matches no time.
    died_before: int | None = None
    #: In ms since 1970, inclusive.
    died_since: int | None = None
    #: They match private letters too, whose whole message every reader gets.
    tags: tuple[TagFilter, ...] = ()
    #: The id of a group of errors.
    error: str | None = None
    #: When an action began, in ms since 1970. It leaves out the jobs that were enqueued and have died since.
    began: int | None = None

    def fits(self, letter: DeadLetter) -> bool:
        """Tell whether this letter is selected."""
        return (
            (self.ids is None or letter.message.id in self.ids)
            and (self.task is None or letter.message.task == self.task)
            and (self.reason is None or letter.reason == self.reason)
            and (self.died_before is None or (letter.died is not None and letter.died < self.died_before))
            and (self.died_since is None or (letter.died is not None and letter.died >= self.died_since))
            and (not self.tags or match_all(self.tags, letter.message.tags))
            and (self.error is None or is_in_group(self.error, *cause_of(letter)[:3]))
            and (self.began is None or not _is_later(letter, self.began))
        )


def _is_later(letter: DeadLetter, time: int) -> bool:
    """Both times must agree, so that one wrong clock cannot keep a letter from every action. Nor can the future."""
    exact = enqueue_time(letter.message)
    died = letter.died or 0
    return died > time and time < (died if exact is None else round(exact.timestamp() * 1000)) <= now_ms()


def is_in_group(group: str, task: str | None, reason: str | None, error: str | None) -> bool:
    """Tell whether a failure belongs to the group with this id. See `kind_of` for the other arguments."""
    return kind_of(task, reason, error).id == group


EVERY = Selection()
