"""The Python stack of a running job. It has no local variables."""

import datetime as dt

import msgspec

from dibs.model.message import to_datetime
from dibs.model.values import Value
from dibs.text.logformat import one_line


class StackFrame(msgspec.Struct, Value, frozen=True):
    """One call on a stack."""

    file: str
    #: The number of the line; 0 if it is unknown.
    line: int
    function: str
    #: The line's source code, as it is now on the worker's disk. "" if it cannot be read.
    code: str = ""


class JobStack(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The Python stack of a running job, or the reason why there is none."""

    id: str
    task: str | None = None
    #: `host:pid` of the worker.
    worker: str | None = None
    #: When the run began, in ms since 1970.
    started: int | None = None
    #: When the stack was taken, in ms since 1970.
    at: int | None = None
    #: The outermost call first. Empty if there is no stack.
    frames: list[StackFrame] = []
    #: Why there is no stack, or what is special about it. Otherwise "".
    note: str = ""

    @property
    def started_at(self) -> dt.datetime | None:
        """`started` as an aware datetime."""
        return to_datetime(self.started)

    @property
    def taken_at(self) -> dt.datetime | None:
        """`at` as an aware datetime."""
        return to_datetime(self.at)


def format_stack(frames: list[StackFrame]) -> str:
    """Return frames in the format of a traceback."""
    return "Stack (most recent call last):\n" + "\n".join(
        f'  File "{one_line(frame.file)}", line {frame.line}, in {one_line(frame.function)}'
        + f"\n    {frame.code}" * bool(frame.code)
        for frame in frames
    )
