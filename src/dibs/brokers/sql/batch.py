"""Splits a batch of outcomes into the jobs that are simply done, and the rest. No I/O.

A job is simply done if its end changes only its own row, its log and the statistics. Most jobs are, so they are held
as columns, which an engine stores with few statements. `settlement.py` sorts the rest.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import msgspec

from dibs.ledger.job_info import BODY_BYTES
from dibs.ledger.tally import FirstRuns, FirstRunsByTask, MinuteSums
from dibs.model.checkpoints import has_run_before
from dibs.model.headers import FLOW, SCHEDULE
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, Message, now_ms
from dibs.outcome import ERROR_BYTES, Dead, Done, FannedOut, Outcome, RetryIn

_Outcomes = Sequence[tuple[Delivery, Outcome]]

#: An estimate of the bytes that a job's row and its index entries take, without its body and its result.
_ROW_BYTES = 512


class FinishedJobs(msgspec.Struct):
    """The columns of jobs that are done and kept, in the order of their outcomes."""

    seqs: list[int] = []
    #: The numbers of their claims.
    receipts: list[int] = []
    #: None if nothing ran. The job then keeps the time of its claim.
    starts: list[int | None] = []
    ends: list[int] = []
    notes: list[str | None] = []
    results: list[bytes | None] = []

    def __len__(self) -> int:
        return len(self.seqs)

    def add(
        self, seq: int, receipt: int, start: int | None, end: int, note: str | None, result: bytes | None
    ) -> None:
        """Append one job."""
        self.seqs.append(seq)
        self.receipts.append(receipt)
        self.starts.append(start)
        self.ends.append(end)
        self.notes.append(note)
        self.results.append(result)

    def shifted(self, ms: int) -> FinishedJobs:
        """Return a copy whose times are later by `ms`."""
        starts = [None if start is None else start + ms for start in self.starts] if ms else self.starts[:]
        ends = [end + ms for end in self.ends] if ms else self.ends[:]
        return FinishedJobs(self.seqs[:], self.receipts[:], starts, ends, self.notes[:], self.results[:])


class Batch(tuple[tuple[Delivery, Outcome], ...]):
    """Outcomes that `to_batch` has split. It is still the sequence of all of them."""

    #: The jobs that are simply done, their messages, and the log lines of those that have any.
    finished: FinishedJobs
    messages: list[Message]
    logs: Sequence[tuple[str, Sequence[str]]]
    rest: _Outcomes
    #: There is no rest and no log, so one `JobTable.settle` stores everything.
    is_plain: bool
    #: An estimate of the bytes to write.
    size: int
    #: For the statistics, each outcome is in one of these. The first are counted together.
    first_runs: FirstRunsByTask
    other_runs: _Outcomes

    def to_sums(self, prefix: str, now: int) -> MinuteSums:
        """Return the sums for the minute of `now`. `prefix` is the namespace with its dot, or ""."""
        sums = MinuteSums()
        if self.first_runs:
            sums.add_first_runs(self.first_runs, prefix=prefix, now=now)
        if self.other_runs:
            sums.add_all(self.other_runs, prefix=prefix, now=now)
        return sums


def to_batch(outcomes: _Outcomes) -> Batch:
    """Split outcomes, unless they are split already. This runs for every job, so it avoids calls."""
    if type(outcomes) is Batch:
        return outcomes
    values: list[Any] = []  # seven for each job, so that a column is a slice
    first_runs: dict[tuple[str, str | None], FirstRuns] = defaultdict(FirstRuns)
    rest, other_runs, logs = [], [], []
    size, queue, task, runs = 0, None, None, FirstRuns()
    is_alone = len(outcomes) == 1  # counting together saves time only with many
    for delivery, outcome in outcomes:
        message = delivery.message
        headers, body_bytes = message.headers, len(message.body)
        size += body_bytes
        if (
            type(outcome) is not Done
            or message.keep <= 0.0
            or message.is_private
            or body_bytes > BODY_BYTES
            or (headers and (KEYS in headers or FLOW in headers or SCHEDULE in headers))
        ):
            rest.append((delivery, outcome))
            size += _size(outcome)
            continue
        seq, receipt = delivery.receipt
        run = outcome.run
        if run is None:
            values += seq, receipt, None, now_ms(), outcome.note, outcome.result, message
            other_runs.append((delivery, outcome))
            continue
        values += seq, receipt, run.started, run.ended, outcome.note, outcome.result, message
        if run.log:
            logs.append((message.id, run.log))
        since = message.due or message.enqueued
        is_later = message.attempt != 1 or message.crashes or (headers and has_run_before(headers, run.started))
        if is_alone or is_later or not (since and 0 < since <= run.started <= run.ended):
            other_runs.append((delivery, outcome))
            continue
        if message.task != task or message.queue != queue:
            queue, task = message.queue, message.task
            runs = first_runs[queue, task]
        runs.durations.append(run.ended - run.started)
        runs.waits.append(run.started - since)
    batch = Batch(outcomes)
    batch.finished = FinishedJobs(values[0::7], values[1::7], values[2::7], values[3::7], values[4::7], values[5::7])
    batch.messages, batch.logs, batch.rest, batch.is_plain = values[6::7], logs, rest, not (rest or logs)
    batch.size = size + _ROW_BYTES * len(batch) + sum(map(len, filter(None, batch.finished.results)))
    batch.first_runs, batch.other_runs = first_runs, other_runs + rest
    return batch


def _size(outcome: Outcome) -> int:
    if isinstance(outcome, Done):
        return len(outcome.result or b"")
    if isinstance(outcome, FannedOut):
        return sum([_ROW_BYTES + len(each.body) for each in (outcome.message, *outcome.children)])
    return ERROR_BYTES if isinstance(outcome, RetryIn | Dead) else 0
