"""Where the time of a box went. Its jobs overlap, so time is counted by the clock, and not added up by job."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dibs.brokers.flows.contract import Member
from dibs.brokers.flows.rules import SEEN
from dibs.ledger.timing import Timing
from dibs.operations.flows.order import Order

_Span = tuple[int, int]


class Spent(NamedTuple):
    """See `FlowBox`, but these durations are in ms."""

    ran: int
    waited: int
    untimed: int


def has_begun(member: Member) -> bool:
    """Return whether a member may have waited for a worker or run."""
    return member.origin is not None or member.state not in {"pending", "stalled", "skipped"}


class Times:
    """The times of one flow."""

    def __init__(self, members: Mapping[str, Member], order: Order, timings: Mapping[str, Timing], now: int) -> None:
        self._members = members
        self._order = order
        self._timings = timings
        self._now = now

    def of(self, jobs: Iterable[str]) -> Spent:
        """Return the times of these jobs together."""
        runs: set[_Span] = set()
        lives: set[_Span] = set()
        untimed = 0
        for job in jobs:
            member, timing = self._members[job], self._timings.get(job)
            if timing is None:
                untimed += has_begun(member)
            else:
                runs.update(timing.runs)
                lives.add((self._start(member, timing), self._end(member, timing)))
        ran = _cover(runs)
        return Spent(ran, _cover(runs | lives) - ran, untimed)

    def _start(self, member: Member, timing: Timing) -> int:
        """Return when a job had its inputs. Its record does not say that after a retry or a fan-out."""
        inputs = self._order.inputs.get(member.job)
        if inputs:
            start = max([self._members[each].changed for each in inputs])
        else:  # a child is prepared during its parent's run, but stored after it
            parent = self._timings.get(self._order.parents.get(member.job, ""))
            start = max(parent.runs)[1] if parent and parent.runs else timing.enqueued or member.changed
        return min(start, min(timing.runs)[0]) if timing.runs else start

    def _end(self, member: Member, timing: Timing) -> int:
        """Return when a job's own work ended. The time after a fan-out belongs to the children."""
        if self._order.has_fanned_out(member.job) or timing.status == "done":
            return max(timing.runs)[1] if timing.runs else 0
        return member.changed if member.state in SEEN else self._now


def _cover(spans: Iterable[_Span]) -> int:
    """Return the time that lies in at least one span."""
    total = reached = 0
    for start, end in sorted(spans):
        if end > reached and end > start:
            total += end - max(start, reached)
            reached = end
    return total
