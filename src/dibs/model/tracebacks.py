"""Reads an exception's class, message and frames from the stored text of an error.

The text comes from `traceback.format_exception`, with chained exceptions, groups and messages of several lines, and
`clip_error` may have cut its middle. If the traceback does not show the class path, a last line adds it.

The error is the last exception, or the `error` of `raise Retry from error`. The ids of error groups are stored, and
they are computed from the last exception. So the text must still end with the `Retry`.
"""

import builtins
import re
from typing import NamedTuple

_HEADER = "Traceback (most recent call last):"
_GROUP_HEADER = "  + Exception Group Traceback (most recent call last):"
_DIRECT_CAUSE = "The above exception was the direct cause of the following exception"
_CONTEXT = "During handling of the above exception, another exception occurred"
#: Separates chained exceptions.
_CHAIN = re.compile(f"\n\n(?:{_DIRECT_CAUSE}|{_CONTEXT}):\n\n")
_RETRY = "dibs.outcome.Retry"
_CUT = re.compile(r"\[… \d+ bytes cut …\]")
#: A line that names an exception: `ValueError`, `package.Error: message`, `function.<locals>.Error: message`.
_RAISED = re.compile(r"([^\W\d][\w.<>]*)(?:: (.*)|:?)", re.DOTALL)
#: Begins the line that names the class.
CLASS_LINE = "\nException class: "
_NAMED_CLASS = re.compile(f"{CLASS_LINE}(.+)")
#: Begins the line that names the class of the cause, if the traceback does not tell it.
_CAUSE_LINE = "\nClass of the cause: "
_NAMED_CAUSE = re.compile(rf"{_CAUSE_LINE}(.+)\Z")
#: A frame of a traceback, with the first line of its source if that is shown.
_FRAME = re.compile(r'^  File "(.*)", line -?\w+, in (.*)(?:\n    (.*))?', re.MULTILINE)
#: The start of a line that names an exception, up to its message.
_NAME_LINE = re.compile(r"\n(?: +\| )?[\w.<>]+: ")
#: The line that names a member of an exception group, unless the member is a group itself.
_MEMBER = re.compile(r"^ {4,}\| (?!.* sub-exceptions?\)$)([\w.<>]+(?:: .*)?)$", re.MULTILINE)
#: The text of such a member, between two rules. A rule that begins with "+-+" opens a nested group instead.
_MEMBER_TEXT = re.compile(r"-{16}((?:\n(?! +\+-).*)+)(?=\n +\+--)")


class Frame(NamedTuple):
    """A frame of a traceback."""

    file: str
    function: str
    #: The text of the line; "" if the source was not available.
    line: str


class _Raised(NamedTuple):
    """An exception of a chain."""

    #: As the traceback shows it; "" if nothing was raised.
    path: str
    message: str

    def __str__(self) -> str:
        return f"{self.name}: {self.message}" if self.message else self.name

    @property
    def name(self) -> str:
        return self.path.rpartition(".")[2]

    @property
    def full_path(self) -> str | None:
        if "." in self.path:
            return self.path
        return f"builtins.{self.path}" if self.path[:1].isupper() and hasattr(builtins, self.path) else None


def raised_in(text: str) -> tuple[str, str]:
    """Return the error's class name, without its module, and its message.

    If the text is not a traceback, the name is "" and the message is the whole text.
    """
    error = _error(text)
    return error.name, error.message


def error_class(text: str | None) -> str | None:
    """Return the error's full class path, as in `builtins.ValueError`; None if nothing was raised."""
    return _error(text or "").full_path


def last_class(text: str) -> str | None:
    """Return the full class path of the exception that ended the run, even if that is a `Retry` with a cause."""
    return _read(text).full_path


def cause_class(text: str) -> str | None:
    """Return the full class path of the cause of a `Retry`; None if there is none."""
    cause = _cause(text, _read(text))
    return cause and cause.full_path


def gist(text: str) -> str:
    """Return `outer_gist` with the members of a group, and with the causes of an exception without a message."""
    text = _with_group_header(text)
    said = outer_gist(text)
    for part in reversed(_CHAIN.split(text)):
        raised = _read(_NAMED_CAUSE.sub("", part))
        if members := _list_members(part):  # lists cut a line at its end, so the members come first
            return f"{members}, in {said}" if str(raised) in said else f"{said}, from {members}"
        if raised.name in {"", "CancelledError"}:  # each timeout of asyncio has this cause
            break
        if raised.path != _RETRY:
            said += "" if str(raised) in said else f", from {raised}"
            if raised.message:
                break
    return said


def member_gists(text: str) -> str:
    """Return the gists of the error's members if it is a group; else ""."""
    name, parts = _error(text).name, reversed(_CHAIN.split(_with_group_header(text)))
    return next((_list_members(part) for part in parts if _read(_NAMED_CAUSE.sub("", part)).name == name), "")


def _list_members(part: str) -> str:
    lines = [gist(member).partition("\n")[0] for member in _members(part).values()]
    return "; ".join(sorted(lines, key=len))


def outer_gist(text: str) -> str:
    """Return the error with its message, or else the text's last line. A reason and its cause are both named."""
    last = _read(text)
    if (cause := _cause(text, last)) is None:
        return last_gist(text)
    if not _is_retry_from(text, last):
        return f"{last}, from {cause}"
    return str(cause) if last.message in str(cause) else f"{cause} ({last})"


def last_gist(text: str) -> str:
    """Return the last exception with its message, or else the text's last line."""
    last = _read(_with_group_header(text))
    return str(last) if last.name else text.strip().rpartition("\n")[2]


def wrapped_in(text: str) -> str:
    """Return the gist of a group's first member, or of the exception that led to the last one; else ""."""
    if cause := _cause(text, _read(text)):
        return str(cause)
    *earlier, last = _CHAIN.split(_with_group_header(text))
    if last.startswith(_GROUP_HEADER) and (member := _MEMBER.search(last)):
        return last_gist(member[1])
    return last_gist(earlier[-1]) if earlier else ""


def wrapped_names(text: str) -> list[str]:
    """Return the class names of a group's members, or that of the exception that led to the last one."""
    *earlier, last = _CHAIN.split(_with_group_header(text))
    names = _members(last) or _members("".join(earlier[-1:])) or [_read(wrapped_in(text)).name]
    return [name for name in names if name]


def with_cause_class(text: str, path: str) -> str:
    """Name the class of the cause above the last exception, where `_NAMED_CAUSE` finds it."""
    links = [link.start() for link in _CHAIN.finditer(text)]
    return f"{text[: links[-1]]}{_CAUSE_LINE}{path}{text[links[-1] :]}" if links else text


def without_frames(text: str, length: int) -> str:
    """Return a text with the same classes, and at most `length` characters of each exception."""
    last = _read(text)
    short = last_gist(text)[:length]
    if last.full_path not in {None, last_class(short)}:
        short += f"{CLASS_LINE}{last.full_path}"
    if (cause := _cause(text, last)) is None:
        return short
    link = _DIRECT_CAUSE if _is_retry_from(text, last) else _CONTEXT
    return f"{str(cause)[:length]}{_CAUSE_LINE}{cause.full_path}\n\n{link}:\n\n{short}"


def frames_in(text: str) -> list[Frame]:
    """Return the frames of the last exception that has any, outermost first. Those in a cut are missing."""
    for part in reversed(_CHAIN.split(text)):
        stack, _ = _split(part)
        if frames := _FRAME.findall("\n".join(stack)):
            return [Frame(file, function, line.strip()) for file, function, line in frames]
    return []


def member_frames(text: str) -> list[Frame]:
    """Return the frames of one member, if the last exception is a group."""
    members = _members(_CHAIN.split(_with_group_header(text))[-1])
    return frames_in(next(iter(members.values()), ""))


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


def _with_group_header(text: str) -> str:
    """Add the header that a group without frames lacks, as after `except*`. Never compute an id from the result."""
    return re.sub(rf"(\A|{_CHAIN.pattern})(?=  \| )", rf"\1{_GROUP_HEADER}\n", text)


def _members(part: str) -> dict[str, str]:
    """Return one traceback for each class name in a group and its nested groups; nothing for another exception."""
    found = _MEMBER_TEXT.findall(part) if part.startswith(_GROUP_HEADER) else []
    members = [re.sub(r"(?m)^ +\| ?", "", member) for member in found]
    named = {_error(member).name: member for member in members}
    return {name: member for name, member in named.items() if name}


def _error(text: str) -> _Raised:
    last = _read(text)
    return (_cause(text, last) or last) if _is_retry_from(text, last) else last


def _is_retry_from(text: str, last: _Raised) -> bool:
    """Tell whether `last` is a `Retry` that declares its cause with `from`. A hook may have replaced that `Retry`."""
    if last.path != _RETRY:
        return False
    links = zip(_CHAIN.split(text), _CHAIN.findall(text), strict=False)
    declared = [_DIRECT_CAUSE in link for part, link in links if _read(_NAMED_CAUSE.sub("", part)).path != _RETRY]
    return bool(declared) and declared[-1]


def _cause(text: str, last: _Raised) -> _Raised | None:
    """Return the exception that led to `last`, if that is a `Retry`, or a subclass with a named cause."""
    if not (earlier := _CHAIN.split(text)[:-1]):
        return None
    if named := _NAMED_CAUSE.search(earlier[-1]):
        earlier[-1] = earlier[-1][: named.start()]
    elif last.path != _RETRY:
        return None
    cause = next((each for each in map(_read, reversed(earlier)) if each.path != _RETRY), _Raised("", ""))
    if named:
        return _Raised(named[1], cause.message)
    return cause if cause.full_path else None


def _read(text: str) -> _Raised:
    path = ""
    if named := _NAMED_CLASS.match(text, max(0, text.rfind(CLASS_LINE))):
        path, text = named[1], text[: named.start()] + text[named.end() :]
    stack, raised = _split(_CHAIN.split(text)[-1])
    found = _RAISED.fullmatch(raised)
    if found is None and stack:  # an exception without a message may still have notes
        found = _RAISED.fullmatch(raised.replace("\n", ": ", 1))
    if found is None:
        return _Raised(path, text)
    return _Raised(path or found[1], (found[2] or "").rstrip("\n"))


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
