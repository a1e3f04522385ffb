"""Names the arguments in a stored call, for every list, page and search.

Positional arguments have names only if the app is known. Otherwise they are numbered from 1.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from dibs.header import name_of
from dibs.ledger.job_info import BODY_BYTES, JobInfo
from dibs.ledger.ledger import Ledger
from dibs.model.body import as_written, read_body
from dibs.model.flows import readable_body
from dibs.model.message import Message
from dibs.model.serialization.encrypted import has_secret, with_labels
from dibs.text.escaping import visible
lazy from dibs.task import AnyTask

#: The size above which lists and searches do not read a job's arguments.
TOO_LARGE = f"over {BODY_BYTES // 1024} KiB"
#: The most characters of one value in a list, which fits a UUID, and of all arguments.
_LONGEST_VALUE, _LONGEST_LINE, _SHORT_LINE = 40, 200, 78
#: The most characters of all arguments on a page, which cuts them to the width of its table.
_WIDE_LINE = 300


class ArgumentNames:
    """The parameters of an app's tasks."""

    def __init__(self, tasks: Mapping[str, AnyTask]) -> None:
        self.tasks = tasks
        self._positional: dict[tuple[str, int], list[str]] = {}

    def name(self, task: str | None, body: bytes | None) -> dict[str, msgspec.Raw] | None:
        """Return the JSON of each argument by name. None: the body is not a call."""
        if task is None or body is None:
            return None
        call = read_body(readable_body(body))
        if call is None or not (call.args or call.kwargs or b'args"' in body):  # a misspelt key must show
            return None
        if (shape := (task, len(call.args))) not in self._positional:
            self._positional[shape] = self._read_positional(task, call.args)
        names = call.names if call.names and task in self.tasks else self._positional[shape]
        named = dict(zip(names, call.args, strict=False))
        for place in range(len(named), len(call.args)):
            named[str(place + 1)] = call.args[place]
        return named | call.kwargs if call.kwargs else named

    def _read_positional(self, task: str, args: Sequence[object]) -> list[str]:
        found = self.tasks[task].signature.shown_for(args, {}).parameters.values() if task in self.tasks else ()
        return [each.name for each in found if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]

    def as_line(self, task: str | None, body: bytes | None, tags: Mapping[str, str], *, is_wide: bool = False) -> str:
        """Return the shortened arguments for a list, without those that a tag beside them repeats.

        The long values of a wide line share half of it, so that none hides the arguments after it.
        """
        if task is None or body is None or self._is_private(task):
            return ""
        if not 0 < len(body) <= BODY_BYTES:
            return f"({TOO_LARGE})"
        values = {
            name: with_labels(_compact(value))
            for name, value in (self.name(task, body) or {}).items()
            if name not in tags or tags[name] != as_tag(value)
        }
        long = sum(len(value) > _LONGEST_VALUE for value in values.values())
        room = max(_LONGEST_VALUE, _WIDE_LINE // 2 // long) if is_wide and long else _LONGEST_VALUE
        line = " ".join(f"{name}={_shorten(value, room)}" for name, value in values.items())
        return visible(_shorten(line, _WIDE_LINE if is_wide else _LONGEST_LINE))

    def as_short_line(self, message: Message) -> str:
        """Return `as_line` for a dead letter, short enough for any terminal."""
        body = None if message.is_private else as_written(message.body, message.headers) or None
        return _shorten(self.as_line(message.task, body, message.tags), _SHORT_LINE)

    def read_lines(self, ledger: Ledger, jobs: Sequence[JobInfo], *, is_wide: bool = False) -> dict[str, str]:
        """Return `as_line` for the jobs of a list, by id."""
        bodies = ledger.bodies([job.id for job in jobs]) if jobs else {}
        return {job.id: self.as_line(job.task, bodies.get(job.id), job.tags, is_wide=is_wide) for job in jobs}

    def parameters(self) -> set[str]:
        """Return the names of all tasks' parameters."""
        return {name for task in self.tasks.values() for name in task.signature.shown.parameters}

    def has_any_keywords(self) -> bool:
        """Tell whether a task has `**kwargs`, whose names `parameters` lacks."""
        found = (each for task in self.tasks.values() for each in task.signature.shown.parameters.values())
        return any(each.kind is each.VAR_KEYWORD for each in found)

    def tasks_with_tag(self, names: set[str]) -> set[str]:
        """Return the tasks that declare one of these tags."""
        return {
            name
            for name, task in self.tasks.items()
            if names.intersection(map(name_of, task._selections[0]))  # noqa: SLF001 -- not part of the public interface
        }

    def tasks_without(self, names: Collection[str]) -> list[str]:
        """Return the tasks whose jobs cannot be found by an argument with one of these names."""
        return [task for task in self.tasks if self._is_private(task) or not self._may_take(task, names)]

    def private_with(self, names: Collection[str]) -> list[str]:
        """Return the private tasks that may have an argument with one of these names."""
        return [task for task in self.tasks if self._is_private(task) and self._may_take(task, names)]

    def _may_take(self, task: str, names: Collection[str]) -> bool:
        found = self.tasks[task].signature.shown.parameters.values()
        return any(each.name in names or each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in found)

    def _is_private(self, task: str) -> bool:
        """A job from older code or from another producer may lack the mark of its private task."""
        return task in self.tasks and self.tasks[task].options.private


def as_tag(value: msgspec.Raw) -> str | None:
    """Return the text that `tag_text` gives for the value with this JSON. A secret has none."""
    data = bytes(value)
    if data.isalnum():
        return None if data == b"null" else data.decode()
    if has_secret(data):
        return None
    try:
        return msgspec.json.decode(data, type=str) if data.startswith(b'"') else _compact(value)
    except msgspec.DecodeError, ValueError:
        return None


def _compact(value: msgspec.Raw) -> str:
    try:
        return msgspec.json.format(bytes(value), indent=-1).decode("utf-8", "backslashreplace")
    except msgspec.DecodeError, ValueError, RecursionError:
        return "…"


def _shorten(text: str, room: int) -> str:
    return text if len(text) <= room else text[: room - 1] + "…"
