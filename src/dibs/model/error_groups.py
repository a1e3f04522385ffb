"""Sorts failures into groups, by their task, their exception's class and the innermost frame of the application.

    kind_of("shop.charge", "failed", text).id  # "3f9a1c07be"

An id is a pure function of what every version of dibs stores with a failure. It does not depend on the message, on
line numbers or on the folder of a release. Ids are stored, so the rule must not change.
"""

import functools
import re
from collections.abc import Iterable
from typing import NamedTuple
lazy import hashlib

import msgspec

from dibs.model.tracebacks import Frame, frames_in, last_class, last_gist, member_frames, without_message, wrapped_in
lazy from dibs.outcome import Cause

#: The characters of an id.
ID_LENGTH = 10
#: The most characters in each text that describes a group.
_LONGEST = 300

_CRASH = re.compile(r"Crash \d+ of \d+\. ")
_INSTALLED = re.compile(r".*/(?:site|dist)-packages/([^/.]+)")
#: The standard library on each system, generated code, and dibs in a source folder.
_NEVER_THE_APPLICATION = re.compile(r"^<|/lib(?:64)?/(?:python|pypy)\d[\d.]*t?/|/Lib/|/src/dibs/")


class ErrorKind(NamedTuple):
    """What the failures of one group have in common."""

    id: str
    task: str | None
    reason: str
    #: The class without its module; None if nothing was raised.
    exception: str | None
    #: The frame. The file has no folders above the task's package.
    file: str | None
    function: str | None
    line: str | None


class LetterGroup(msgspec.Struct):
    """The dead letters of one group in one queue."""

    kind: ErrorKind
    count: int
    #: Times of death in ms since 1970; None if no letter has one.
    oldest: int | None
    newest: int | None
    #: The error of the newest letter.
    error: str


def kind_of(task: str | None, reason: str | None, error: str | None) -> ErrorKind:
    """Return the group of a failure.

    Args:
        task: None for a raw message.
        reason: why the job is dead; None if it will be retried.
        error: the stored text. It must be None or "" for a private job.
    """
    error = error or ""
    if reason is None:
        reason = "crashed" if _CRASH.match(error) else "failed"
    return _kind_of(task, reason, without_message(error))


def message_of(error: str | None) -> str | None:
    """Return the example that a group shows of an error: its exception and message, and what it wraps."""
    own, wrapped = last_gist(error or ""), wrapped_in(error or "")
    return _clip(own if wrapped in own else f"{own}, from {wrapped}") or None


def own_frame(task: str | None, error: str) -> Frame | None:
    """Return the application's innermost frame. Unlike `kind_of`, this looks inside an exception group."""
    frames = frames_in(error) + member_frames(error)
    return _blame(frames, (task or "").partition(".")[0]) if frames else None


def group_letters(causes: Iterable[Cause]) -> list[LetterGroup]:
    """Return the groups of these dead letters, in the order of their first letters."""
    groups: dict[str, LetterGroup] = {}
    for task, reason, error, died in causes:
        kind = kind_of(task, reason, error)
        if (group := groups.get(kind.id)) is None:
            group = groups[kind.id] = LetterGroup(kind, 0, died, died, error)
        group.count += 1
        if died is not None and (group.oldest is None or died < group.oldest):
            group.oldest = died
        if (died or 0) >= (group.newest or 0):
            group.newest, group.error = died, error
    return list(groups.values())


@functools.lru_cache(256)
def _kind_of(task: str | None, reason: str, error: str) -> ErrorKind:
    frames = frames_in(error)
    # Without a traceback, another kind of text can look like an exception: "shop.charge: an argument is missing".
    exception = (last_class(error) or "").rpartition(".")[2]
    if not frames and not (reason in {"failed", "buried"} and exception[:1].isupper()):
        exception = ""
    file, function, line = _blame(frames, (task or "").partition(".")[0]) if frames else ("", "", "")
    parts = (task or "", reason, exception, file.rpartition("/")[2], function, line)
    digest = hashlib.blake2b("\0".join(parts).encode("utf-8", "replace"), digest_size=ID_LENGTH // 2)
    described = [_clip(text) or None for text in (exception, file, function, line)]
    return ErrorKind(digest.hexdigest(), task, reason, *described)


def _blame(frames: list[Frame], package: str) -> Frame:
    """Return the innermost frame of the application, whose tasks are probably in `package`."""
    frames = [frame._replace(file=frame.file.replace("\\", "/")) for frame in frames]
    own = [frame for frame in frames if _is_in(frame.file, package)]
    if not own:  # the application is installed, and its task has a custom name
        package = next((name for frame in frames if (name := _installed_as(frame.file)) and name != "dibs"), "")
        own = [frame for frame in frames if _is_in(frame.file, package)] or frames[:1]
    _, found, rest = f"/{own[-1].file}".rpartition(f"/{package}/")
    return own[-1]._replace(file=f"{package}/{rest}" if found and package else rest.rpartition("/")[2])


def _is_in(file: str, package: str) -> bool:
    installed = _installed_as(file)
    return _NEVER_THE_APPLICATION.search(file) is None if installed is None else installed == package


def _installed_as(file: str) -> str | None:
    found = _INSTALLED.match(file)
    return found and found[1]


def _clip(text: str) -> str:
    return text if len(text) <= _LONGEST else text[: _LONGEST - 1] + "…"
