"""Hands the members that are ready to the gate, with their arguments filled in. They are never published.

Every owner derives the same token for a member, so the roll call tells a new owner which ones run.
"""

from __future__ import annotations

import hashlib
import time
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from dibs.brokers.flows.rules import Step
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.flows.update import Effects
from dibs.brokers.rabbitmq.gate.flow_entries import FlowEntries
from dibs.brokers.rabbitmq.gate.flow_reader import PART_BYTES
from dibs.brokers.rabbitmq.queues.stamp import POSITION, Stamp
from dibs.model.flows import release, with_problem
from dibs.model.message import Message

#: The most due members of one queue in the gate's memory. The others stay in the table.
WINDOW = 10_000
#: The members that are loaded together, and about the most members and bytes that one step releases.
_PAGE, _STEP_JOBS, _STEP_BYTES = 200, 1000, 32 * 1024 * 1024


def member_token(step: Step, message: Message) -> str:
    """Return the token of one version of a member. It differs from that of an earlier job with the same id."""
    digest = hashlib.blake2b(f"{step.job}/{message.enqueued}".encode(), digest_size=12).hexdigest()
    return f"{digest}/{step.version}"


def is_member_token(token: str) -> bool:
    """Return whether `member_token` made this token."""
    return "/" in token


class MemberGate(Protocol):
    """The part of the owner that lines jobs up and sends them to workers."""

    def start_member(self, message: Message, stamp: Stamp) -> None:
        """Let a member wait for a worker, unless a worker holds it or has reported its end."""
        ...

    def end_member(self, token: str) -> None:
        """Forget a member."""
        ...

    def interrupt_member(self, token: str) -> bool:
        """Cancel a member's run. Return whether it may have begun, so that its worker records the end."""
        ...


class _Run(NamedTuple):
    token: str
    #: The queue in whose window it counts. None if it was delayed: such jobs must not hold up due ones.
    window: str | None


class Releases:
    """The members between the table and their ends."""

    def __init__(self, table: HoldingFlowTable, gate: MemberGate, entries: FlowEntries) -> None:
        self._table = table
        self._gate = gate
        self._entries = entries
        #: The queues that may have ready jobs in the table.
        self._queues: set[str] = set()
        self._runs: dict[str, _Run] = {}
        #: The jobs that are ready again after a run. They may be first in an order, so they wait for no window.
        self._retried: set[str] = set()
        self._windows: Counter[str | None] = Counter()
        #: How many workers were lost while they held a member, by token.
        self.returns: dict[str, int] = {}
        #: The jobs that wait for `on_size`, each with the size that the server must accept for its dead letter.
        self._untried: dict[str, tuple[Step, int]] = {}
        self._tried_bytes = PART_BYTES
        self._size_limit: int | None = None

    @property
    def has_more(self) -> bool:
        """Whether `start` has more to do now."""
        return any(self._windows[queue] + _PAGE <= WINDOW for queue in self._queues)

    @property
    def untried_bytes(self) -> int:
        """The size for which it needs `on_size`, or 0."""
        return max((size for _, size in self._untried.values()), default=0)

    def add(self, effects: Effects) -> None:
        """Note the effects of records."""
        self._queues.update(step.queue for step in effects.ready)
        self._retried.update(step.job for step in effects.ready if step.job in self._runs)
        for job, _ in effects.finished_runs:
            self._untried.pop(job, None)
            if (run := self._runs.pop(job, None)) is not None:
                self._windows[run.window] -= 1
                self.returns.pop(run.token, None)
                self._gate.end_member(run.token)

    def start(self, now: int) -> None:
        """Release some ready jobs, as far as the windows have room."""
        if self._untried and self._knows_size(self.untried_bytes):
            untried, self._untried = self._untried, {}
            self._start([step for step, _ in untried.values()], now)
        if self._retried:
            retried, self._retried = self._retried, set()
            self._start(self._table.take_if_ready(retried), now)
        for queue in list(self._queues):
            self._start_queue(queue, min(WINDOW - self._windows[queue], _STEP_JOBS), now)

    def start_more(self, queues: Iterable[str], now: int) -> bool:
        """Release some ready jobs beyond the windows, for a purge. Return whether these queues have no others."""
        for queue in (wanted := self._queues.intersection(queues)):
            self._start_queue(queue, _STEP_JOBS, now)
        return self._queues.isdisjoint(wanted) and not self._untried

    def on_size(self, tried_bytes: int, size_limit: int | None) -> None:
        """Record what is known about the server's largest message. See `try_size`."""
        self._tried_bytes, self._size_limit = tried_bytes, size_limit

    def count_ready(self) -> Counter[str]:
        """Count the ready jobs that the gate does not have yet, by queue."""
        counts = Counter(step.queue for step, _ in self._untried.values())
        if self._queues:
            waiting = self._table.count_waiting()
            counts.update({queue: waiting.get(("ready", queue), 0) for queue in self._queues})
        return counts

    def forget_returns(self) -> None:
        """Drop the crash counts of members that are not released."""
        if self.returns:
            self.returns = {
                run.token: self.returns[run.token] for run in self._runs.values() if run.token in self.returns
            }

    def _start_queue(self, queue: str, room: int, now: int) -> None:
        size = 0
        while room >= min(_PAGE, WINDOW) and size < _STEP_BYTES:
            steps = self._table.take_ready(queue, most := min(_PAGE, room))
            size += self._start(steps, now)
            room -= most
            if len(steps) < most:
                self._queues.discard(queue)
                return

    def _start(self, steps: list[Step], now: int) -> int:
        """Return the bytes of the jobs' bodies."""
        calls, total = self._table.calls([step.job for step in steps]), 0
        for step in steps:
            message = call = calls[step.job]
            if step.waits:  # one job at a time, because its results may be large
                message = release(call, self._table.ends_of([step.job])[step.job], step.changed)
            total += (size := len(message.body))
            if not self._knows_size(size):
                self._untried[step.job] = step, size
            elif self._size_limit is not None and size > self._size_limit:
                text = (
                    f"The job's arguments have {size} bytes; the server accepts at most {self._size_limit}. "
                    "Store large values elsewhere, and pass their names."
                )
                self._hand_over(step, with_problem(replace(message, body=b""), text), now)
            else:
                self._hand_over(step, message, now)
        return total

    def _hand_over(self, step: Step, message: Message, now: int) -> None:
        token = member_token(step, message)
        run = self._runs[step.job] = _Run(token, step.queue if (message.due or 0) <= now else None)
        self._windows[run.window] += 1
        if step.waits and (message.due or 0) <= now:  # the time for which it waits for a worker starts at the release
            message = replace(message, due=max(message.due or 0, min(step.changed, now)))
        if step.inputs:
            self._entries.release(step, message, now)
        if token in self.returns:
            message = replace(message, returns=self.returns[token])
        # Every owner derives the same position: the middle of the millisecond in which the job became ready.
        position = step.changed * 1_000_000 + 500_000
        if type(kept := message.headers.get(POSITION)) is int:
            headers = {name: value for name, value in message.headers.items() if name != POSITION}
            message, position = replace(message, headers=headers), kept
        self._gate.start_member(message, Stamp(token, step.queue, time.time_ns(), position=position))

    def _knows_size(self, size: int) -> bool:
        return size <= self._tried_bytes or self._size_limit is not None
