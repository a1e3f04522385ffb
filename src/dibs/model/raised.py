"""Reads an exception's class and message from the stored text of an error.

The text comes from `traceback.format_exception`, with chained exceptions, groups and messages of several lines, and
`clip_error` may have cut its middle. If the traceback does not show the class path, a last line adds it.
"""

from __future__ import annotations

import builtins
import re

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


def _read(text: str) -> tuple[str, str]:
    path = ""
    if named := _NAMED_CLASS.match(text, max(0, text.rfind(CLASS_LINE))):
        path, text = named[1], text[: named.start()] + text[named.end() :]
    last = _CHAIN.split(text)[-1]
    if last.startswith(_GROUP_HEADER):
        last = _without_margin(last)
    found = _RAISED.fullmatch(_below_stack(last.strip("\n").split("\n")))
    if found is None:
        return path, text
    return path or found[1], (found[2] or "").rstrip("\n")


def _without_margin(text: str) -> str:
    """Return a group's own traceback, without those of its members."""
    lines = text.split("\n")
    own = [line.removeprefix("  | ") for line in lines[1:] if line.startswith("  |")]
    nested = next((at for at, line in enumerate(own) if line.startswith("  +-+")), len(own))
    return "\n".join([_HEADER, *own[:nested]])


def _below_stack(lines: list[str]) -> str:
    """Return the lines below the frames: the exception and its message."""
    if lines[0] != _HEADER:
        return "\n".join(lines)
    at = 1
    while at < len(lines) and (lines[at].startswith(" ") or _CUT.fullmatch(lines[at])):
        # The line after a cut is incomplete.
        at += 2 if _CUT.fullmatch(lines[at]) else 1
    return "\n".join(lines[at:])
