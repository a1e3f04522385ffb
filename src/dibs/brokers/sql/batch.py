"""Splits a batch of outcomes into the jobs that are simply done, and the rest. No I/O.

A job is simply done if its end changes only its own row, its log and the statistics. Most jobs are, so they are held
as columns, which an engine stores with few statements. `settlement.py` sorts the rest.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from dibs.brokers.sql.settlement import Settled
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.headers import FLOW, SCHEDULE
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, Message, now_ms
from dibs.outcome import ERROR_BYTES, Dead, Done, FannedOut, Outcome, RetryIn

#: The headers of the jobs whose end has further consequences.
_CONSEQUENTIAL = frozenset((KEYS, SCHEDULE, FLOW))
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
    logs: list[tuple[str, Sequence[str]]]
    rest: Settled
    #: There is no rest and no log, so one `JobTable.settle` stores everything.
    is_plain: bool
    #: An estimate of the bytes to write.
    size: int


def to_batch(outcomes: Settled) -> Batch:
    """Split outcomes, unless they are split already. This runs for every job, so it avoids calls."""
    if type(outcomes) is Batch:
        return outcomes
    batch = Batch(outcomes)
    batch.finished, batch.messages, batch.logs = finished, messages, logs = FinishedJobs(), [], []
    rest, size = [], _ROW_BYTES * len(batch)
    for delivery, outcome in outcomes:
        message = delivery.message
        body_bytes = len(message.body)
        size += body_bytes
        if (
            type(outcome) is not Done
            or message.keep <= 0
            or message.is_private
            or body_bytes > BODY_BYTES
            or (message.headers and not _CONSEQUENTIAL.isdisjoint(message.headers))
        ):
            rest.append((delivery, outcome))
            size += _size(outcome)
            continue
        seq, receipt = delivery.receipt
        run = outcome.run
        messages.append(message)
        finished.seqs.append(seq)
        finished.receipts.append(receipt)
        finished.starts.append(None if run is None else run.started)
        finished.ends.append(now_ms() if run is None else run.ended)
        finished.notes.append(outcome.note)
        finished.results.append(outcome.result)
        if run is not None and run.log:
            logs.append((message.id, run.log))
    batch.rest, batch.is_plain = rest, not (rest or logs)
    batch.size = size + sum(map(len, filter(None, finished.results)))
    return batch


def _size(outcome: Outcome) -> int:
    if isinstance(outcome, Done):
        return len(outcome.result or b"")
    if isinstance(outcome, FannedOut):
        return sum([_ROW_BYTES + len(each.body) for each in (outcome.message, *outcome.children)])
    return ERROR_BYTES if isinstance(outcome, RetryIn | Dead) else 0
