"""Turns what an executor reports into the frames that an operator reads: the task's calls, with their code."""

from __future__ import annotations

import linecache
import re
from collections.abc import Mapping
from itertools import dropwhile, takewhile
from pathlib import Path

from msgspec.structs import replace

from dibs.ledger.stack import StackFrame

#: The innermost frames that are kept, and the characters of a line of code.
_MOST_FRAMES, _LONGEST_CODE = 50, 200

_PACKAGE = Path(__file__).parents[3]
#: The file that calls each task, and that of the signal handler which interrupts the main thread for a report.
_CALLER, _HANDLER = _PACKAGE / "execution" / "run.py", _PACKAGE / "system" / "inspection.py"
_THREAD = re.compile(r"^.*\(most recent call first\):$", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+|\?+) in (.*)\n', re.MULTILINE)
#: How `faulthandler` writes a character that is not ASCII. Surrogates stay escaped.
_ESCAPE = re.compile(r"\\x[0-9a-f]{2}|\\u(?!d[89a-f])[0-9a-f]{4}|\\U000[1-9a-f][0-9a-f]{4}")


def task_frames(frames: list[StackFrame]) -> list[StackFrame]:
    """Return the frames from the task inwards. Empty if the stack is not inside a task."""
    inside = dropwhile(lambda frame: Path(frame.file) != _CALLER, frames)
    inside = dropwhile(lambda frame: Path(frame.file).is_relative_to(_PACKAGE), inside)
    return list(takewhile(lambda frame: Path(frame.file) != _HANDLER, inside))[-_MOST_FRAMES:]


def with_code(frames: list[StackFrame]) -> list[StackFrame]:
    """Return the frames with their lines of source code."""
    found = [replace(each, code=linecache.getline(each.file, each.line).strip()[:_LONGEST_CODE]) for each in frames]
    linecache.clearcache()
    return found


def find_in_dump(dump: str, tasks: Mapping[int, str]) -> dict[int, list[StackFrame]]:
    """Return the frames of the runs whose thread can be identified. `tasks` has the task of each started run.

    A dump does not name jobs. A thread is identified if there is only one run, or by the name of its function.
    """
    threads = [frames for text in _THREAD.split(dump) if (frames := task_frames(_parse(text)))]
    if len(tasks) == len(threads) == 1:
        return dict(zip(tasks, threads, strict=True))
    functions = [task.rpartition(".")[2] for task in tasks.values()]
    found = {}
    for number, function in zip(tasks, functions, strict=True):
        matching = [frames for frames in threads if frames[0].function == function]
        if len(matching) == functions.count(function) == 1:
            found[number] = matching[0]
    return found


def _parse(thread: str) -> list[StackFrame]:
    return [
        StackFrame(_unescape(file), int(line) if line.isdigit() else 0, _unescape(function))
        for file, line, function in reversed(_FRAME.findall(thread))
    ]


def _unescape(text: str) -> str:
    return _ESCAPE.sub(lambda found: found[0].encode().decode("unicode_escape"), text)
