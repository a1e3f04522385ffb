"""Reports the stack of each run of an executor. It reads code objects and line numbers, never variables."""

from collections.abc import Iterable, Iterator, Mapping
from types import FrameType
from typing import Any

from dibs.ledger.stack import StackFrame
from dibs.system.thread_stacks import innermost_frames
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import Stacks


def report(link: SupervisorLink, running: Mapping[Any, str]) -> None:
    """Send the stacks of the runs whose watches are the keys of `running`. Any thread may call this."""
    watches = list(running)
    tops = innermost_frames()
    stacks = {watch: _describe(watch.frames(tops)) for watch in watches}
    # The thread of a run that has ended meanwhile may already run another job.
    link.send(Stacks({watch.number: frames for watch, frames in stacks.items() if watch in running}))


def awaits(awaited: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine and of those that it awaits, the outermost first."""
    while (frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None)) is not None:
        yield frame
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)


def _describe(frames: Iterable[FrameType]) -> list[StackFrame]:
    return [
        StackFrame(_encodable(frame.f_code.co_filename), frame.f_lineno or 0, _encodable(frame.f_code.co_name))
        for frame in frames
    ]


def _encodable(name: str) -> str:
    return name.encode("utf-8", "backslashreplace").decode()
