"""Takes the stacks of running jobs: for `dibs stack`, and for the error of a job that ignores its time limit.

An executor is first asked to report its runs. If it is stuck in C code, it is asked for a dump of its threads. The
answers to operators are part of the worker's status for a few seconds.
"""

import linecache
import math
import re
from collections.abc import Iterable, Mapping
from itertools import dropwhile, takewhile
from pathlib import Path

import msgspec
from msgspec.structs import replace

from dibs.ledger.stack import JobStack, StackFrame
from dibs.model.message import now_ms
from dibs.worker.frames import TimerStarted
from dibs.worker.options import INTERRUPT_TIMEOUT
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from dibs.worker.supervisor.slots import Slots

#: Seconds after asking an executor until it is asked for a dump, and until it is given up.
_DUMP_AFTER, _TIMEOUT = 1.0, 4.0
#: Seconds between two reads of a dump. It is complete when a read adds nothing.
_READ_EVERY = 0.1
#: Seconds for which answers stay in the status, and the most that do.
_SHOWN, _MOST_SHOWN = 10.0, 10

_PRIVATE = "The job is private, so its stack is not shown."
_OUTSIDE = "The job is assigned to an executor, but its function is not running."
_IN_C = "The job's executor runs no Python code on its main thread. It is probably inside a C function."
_STUCK = (
    "The job's executor does not answer, and the job's thread cannot be identified. "
    "This job or another one is probably inside a C function that blocks the executor."
)
#: The innermost frames that are kept, and the characters of a line of code.
_MOST_FRAMES, _LONGEST_CODE = 50, 200

_PACKAGE = Path(__file__).parents[3]
#: The file that calls each task, and that of the signal handler which interrupts the main thread for a report.
_CALLER, _HANDLER = _PACKAGE / "execution" / "run.py", _PACKAGE / "system" / "inspection.py"
_THREAD = re.compile(r"^.*\(most recent call first\):$", re.MULTILINE)
_FRAME = re.compile(r'^  File "(.*)", line (\d+|\?+) in (.*)\n', re.MULTILINE)
#: How `faulthandler` writes a character that is not ASCII. Surrogates stay escaped.
_ESCAPE = re.compile(r"\\x[0-9a-f]{2}|\\u(?!d[89a-f])[0-9a-f]{4}|\\U000[1-9a-f][0-9a-f]{4}")


class _Question(msgspec.Struct):
    """A request for the stacks of some runs of one executor."""

    asked: float
    #: When to check it again.
    due: float
    #: For each run, whether an operator waits for it.
    runs: dict[int, bool] = {}
    #: What has been read of the dump. None until it is requested.
    dump: bytes | None = None


class StackTaker:
    """Asks executors for stacks, and passes the answers on."""

    def __init__(self, slots: Slots, client: BrokerClient, snapshots: SnapshotPublisher) -> None:
        self._slots = slots
        self._client = client
        self._snapshots = snapshots
        self._questions: dict[ExecutorHandle, _Question] = {}
        #: When the next run may be ignoring its time limit, and when the answers leave the status.
        self._next_overrun = self._shown_until = math.inf
        #: The monotonic time at which `poll` has work to do.
        self.due = math.inf

    def expect(self, executor: ExecutorHandle, began: TimerStarted) -> None:
        """Plan to take the stack of a run whose time limit the watchdog has just recorded."""
        if began.number in executor.time_limits.deadlines:
            self._next_overrun = min(self._next_overrun, _overrun_at(executor, began.number))
            self.due = min(self.due, self._next_overrun)

    def on_requests(self, job_ids: Iterable[str], now: float) -> None:
        """Accept the operators' requests, and make `poll` due."""
        for job_id in job_ids:
            self._request(job_id, now)
        self.due = now

    def poll(self, now: float) -> None:
        """Take the steps that are due."""
        if now >= self._next_overrun:
            self._ask_about_overruns(now)
        for executor, question in list(self._questions.items()):
            if now >= question.due:
                self._follow_up(executor, question, now)
        if now >= self._shown_until:
            self._snapshots.stacks, self._snapshots.is_stale, self._shown_until = {}, True, math.inf
        self.due = min(self._next_overrun, self._shown_until, *(each.due for each in self._questions.values()))

    def on_frame(self, executor: ExecutorHandle, stacks: dict[int, list[StackFrame]], now: float) -> None:
        """Accept an executor's report. Even a late one serves the runs that ignore their time limit."""
        runs = dict.fromkeys(executor.time_limits.stacks, False)
        if (question := self._questions.pop(executor, None)) is not None:
            runs |= question.runs
        for number, is_requested in runs.items():
            frames = task_frames(stacks.get(number, []))
            self._answer(executor, number, frames, "" if frames else _OUTSIDE, now, is_requested=is_requested)

    def _request(self, job_id: str, now: float) -> None:
        for executor in self._slots.executors:
            for number, delivery in executor.running.items():
                if delivery.message.id != job_id:
                    continue
                if self._client.private_tasks.mark(delivery.message).is_private:
                    self._answer(executor, number, [], _PRIVATE, now, is_requested=True)
                else:
                    self._ask(executor, now).runs[number] = True

    def _ask_about_overruns(self, now: float) -> None:
        self._next_overrun = math.inf
        for executor in self._slots.executors:
            for number in (
                executor.time_limits.deadlines.keys() & executor.running.keys() - executor.time_limits.stacks.keys()
            ):
                if (at := _overrun_at(executor, number)) > now:
                    self._next_overrun = min(self._next_overrun, at)
                elif not self._client.private_tasks.mark(executor.running[number].message).is_private:
                    executor.time_limits.keep_stack(number, [])
                    self._ask(executor, now).runs.setdefault(number, False)

    def _ask(self, executor: ExecutorHandle, now: float) -> _Question:
        if executor not in self._questions:
            self._questions[executor] = _Question(now, now + _DUMP_AFTER)
            executor.process.ask_for_stacks()
        return self._questions[executor]

    def _follow_up(self, executor: ExecutorHandle, question: _Question, now: float) -> None:
        question.due = now + _READ_EVERY
        if executor not in self._slots.executors:
            question.runs.clear()
        elif now >= question.asked + _TIMEOUT:
            for number, is_requested in question.runs.items():
                self._answer(executor, number, [], _STUCK, now, is_requested=is_requested)
            question.runs.clear()
        elif question.dump is None:
            question.dump = b""
            executor.process.ask_for_dump()
        elif more := executor.process.read_dump():
            question.dump += more
        elif question.dump:
            unstarted = executor.unstarted
            tasks = {run: each.message.task or "" for run, each in executor.running.items() if run not in unstarted}
            for number, frames in find_in_dump(question.dump.decode("ascii", "replace"), tasks).items():
                if number in question.runs:
                    self._answer(executor, number, frames, _IN_C, now, is_requested=question.runs.pop(number))
            question.dump = b""
        if not question.runs:
            del self._questions[executor]

    def _answer(
        self,
        executor: ExecutorHandle,
        number: int,
        frames: list[StackFrame],
        note: str,
        now: float,
        *,
        is_requested: bool,
    ) -> None:
        if (delivery := executor.running.get(number)) is None or (worker := self._snapshots.last) is None:
            return  # the operator sees in the ledger that the job has ended
        frames = with_code(frames)
        if frames and number in executor.time_limits.stacks:
            executor.time_limits.keep_stack(number, frames)
        if not is_requested:
            return
        message = delivery.message
        answer = JobStack(
            id=message.id,
            task=message.task,
            worker=worker.worker,
            started=executor.since[number],
            at=now_ms(),
            frames=frames,
            note=note,
        )
        others = [each for each in self._snapshots.stacks.items() if each[0] != message.id]
        self._snapshots.stacks = dict([*others, (message.id, msgspec.json.encode(answer).decode())][-_MOST_SHOWN:])
        self._snapshots.hurry()
        self._shown_until = now + _SHOWN
        self.due = min(self.due, self._shown_until)


def _overrun_at(executor: ExecutorHandle, number: int) -> float:
    """Return when a run has ignored its interrupt for a while, and there is still time for a dump before the kill."""
    deadline, _ = executor.time_limits.deadlines[number]
    return deadline - INTERRUPT_TIMEOUT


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
