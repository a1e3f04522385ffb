"""Reads an exception's class, message and frames from the stored text of an error.

The text comes from `traceback.format_exception`, with chained exceptions, groups and messages of several lines, and
`clip_error` may have cut its middle. If the traceback does not show the class path, a last line adds it.
"""

from __future__ import annotations

import builtins
import re
from typing import NamedTuple

_HEADER = "Traceback (most recent call last):"
_GROUP_HEADER = "  + Exception Group Traceback (most recent call last):"
#: Separates chained exceptions.
_CHAIN = re.compile(
    r"\n\n(?:The above exception was the direct cause of the following exception|"
    r"During handling of the above exception, another exception occurred):\n\n"
)
_CUT = re.compile(r"\[… \d+ bytes cut …\]")
#: A line that names an exception: `ValueError`, `package.Error: message`, `function.<locals>.Error: message`.
_RAISED = re.compile(r"([^\W\d][\w.<>]*)(?:: (.*)|:?)", re.DOTALL)
#: Begins the line that names the class.
CLASS_LINE = "\nException class: "
_NAMED_CLASS = re.compile(f"{CLASS_LINE}(.+)")
#: A frame of a traceback, with the first line of its source if that is shown.
_FRAME = re.compile(r'^  File "(.*)", line -?\w+, in (.*)(?:\n    (.*))?', re.MULTILINE)
#: The start of a line that names an exception, up to its message.
_NAME_LINE = re.compile(r"\n(?: +\| )?[\w.<>]+: ")
#: The line that names a member of an exception group, unless the member is a group itself.
_MEMBER = re.compile(r"^ {4,}\| (?!.* sub-exceptions?\)$)([\w.<>]+(?:: .*)?)$", re.MULTILINE)


class Frame(NamedTuple):
    """A frame of a traceback."""

    file: str
    function: str
    #: The text of the line; "" if the source was not available.
    line: str


def raised_in(text: str) -> tuple[str, str]:
    """Return the last exception's class name, without its module, and its message.

    If the text is not a traceback, the name is "" and the message is the whole text.
    """
    path, message = _read(text)
    return path.rpartition(".")[2], message


def error_class(text: str | None) -> str | None:
    """Return the last exception's full class path, as in `builtins.ValueError`; None if nothing was raised."""
    path = _read(text or "")[0]
    if "." in path:
        return path
    return f"builtins.{path}" if path[:1].isupper() and hasattr(builtins, path) else None


def gist(text: str) -> str:
    """Return the exception with its message, or else the text's last line."""
    name, message = raised_in(text)
    if name:
        return f"{name}: {message}" if message else name
    return text.strip().rpartition("\n")[2]


def wrapped_in(text: str) -> str:
    """Return the gist of a group's first member, or of the exception before the last one in a chain; else ""."""
    *earlier, last = _CHAIN.split(text)
    if last.startswith(_GROUP_HEADER) and (member := _MEMBER.search(last)):
        return gist(member[1])
    return gist(earlier[-1]) if earlier else ""


def frames_in(text: str) -> list[Frame]:
    """Return the frames of the last exception that has any, outermost first. Those in a cut are missing."""
    for part in reversed(_CHAIN.split(text)):
        stack, _ = _split(part)
        if frames := _FRAME.findall("\n".join(stack)):
            return [Frame(file, function, line.strip()) for file, function, line in frames]
    return []


def without_message(text: str) -> str:
    """Cut the last message off a traceback, if that changes neither its class nor its frames.

    Most tracebacks of a task differ only there, and parsing each one is slow.
    """
    last_frame = text.rfind('  File "')
    found = _NAME_LINE.search(text, last_frame + 1)
    if found is None or last_frame < 0:
        return text
    message = text[found.end() :]
    return text if "\n\n" in message or CLASS_LINE in message else text[: found.end()]  # a chain may go on


def _read(text: str) -> tuple[str, str]:
    path = ""
    if named := _NAMED_CLASS.match(text, max(0, text.rfind(CLASS_LINE))):
        path, text = named[1], text[: named.start()] + text[named.end() :]
    stack, raised = _split(_CHAIN.split(text)[-1])
    found = _RAISED.fullmatch(raised)
    if found is None and stack:  # an exception without a message may still have notes
        found = _RAISED.fullmatch(raised.replace("\n", ": ", 1))
    if found is None:
        return path, text
    return path or found[1], (found[2] or "").rstrip("\n")


def _without_margin(text: str) -> str:
    """Return a group's own traceback, without those of its members."""
    lines = text.split("\n")
    own = [line.removeprefix("  | ") for line in lines[1:] if line.startswith("  |")]
    nested = next((at for at, line in enumerate(own) if line.startswith("  +-+")), len(own))
    return "\n".join([_HEADER, *own[:nested]])


def _split(text: str) -> tuple[list[str], str]:
    """Return the complete lines of one exception's frames, and the text below them: its class and message."""
    lines = (_without_margin(text) if text.startswith(_GROUP_HEADER) else text).strip("\n").split("\n")
    stack: list[str] = []
    at = int(lines[0] == _HEADER)
    while 0 < at < len(lines) and (lines[at].startswith(" ") or _CUT.fullmatch(lines[at])):
        if lines[at].startswith(" "):
            stack.append(lines[at])
            at += 1
        else:  # the lines on both sides of a cut are incomplete
            stack[-1:] = [""]
            at += 2
    return stack, "\n".join(lines[at:])
