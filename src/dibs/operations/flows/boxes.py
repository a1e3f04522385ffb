"""Groups the members of a flow into boxes, so that the size of its picture does not depend on their number."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dibs.brokers.flows.contract import Member
from dibs.brokers.flows.rules import SEEN, SHOWN
from dibs.ledger.flow_info import JOB_STATES, FlowBox
from dibs.ledger.timing import Timing
from dibs.operations.flows.order import StartOrder

#: A task that is found at more depths is one box.
_MOST_REPEATS = 8
#: If boxes still begin at more depths, those between the first and the last few depths are one box.
_MOST_DEPTHS, _FEW = 24, 3
_Span = tuple[int, int]


@dataclass
class _Group:
    tasks: list[str]
    depth: int
    last_depth: int
    jobs: list[str]


def build_boxes(found: Iterable[Member], timings: Mapping[str, Timing], now: int) -> list[FlowBox]:
    """Return the boxes by depth and task. An edge that folding has turned backwards is left out."""
    members = {member.job: member for member in found}
    order = StartOrder(members)
    times = FlowTimes(members, order, timings, now)
    groups = _fold_middle(_fold_repeats(_group(members, order)))
    places = {job: place for place, group in enumerate(groups) for job in group.jobs}

    def earlier(jobs: Iterable[str], group: _Group) -> set[int]:
        return {place for place in {places[job] for job in jobs} if groups[place].depth < group.depth}

    boxes = []
    for group in groups:
        inputs = order.last_jobs({each for job in group.jobs for each in order.inputs.get(job, ())})
        parents = earlier(filter(None, map(order.parents.get, group.jobs)), group)
        ids = _by_state(group.jobs, members, timings)
        spent = times.of(group.jobs)
        boxes.append(
            FlowBox(
                tasks=group.tasks,
                depth=group.depth,
                last_depth=group.last_depth,
                after=sorted(earlier(inputs, group) | parents),
                parents=sorted(parents),
                counts={state: len(jobs) for state, jobs in ids.items()},
                ids=ids,
                ran=spent.ran / 1000,
                waited=spent.waited / 1000,
                untimed=spent.untimed,
            )
        )
    return boxes


def _group(members: Mapping[str, Member], order: StartOrder) -> list[_Group]:
    found: defaultdict[tuple[int, str], list[str]] = defaultdict(list)
    for job, member in members.items():
        found[order.depth(job), member.task].append(job)
    return [_Group([task], depth, depth, sorted(jobs)) for (depth, task), jobs in sorted(found.items())]


def _fold_repeats(groups: Sequence[_Group]) -> list[_Group]:
    repeats = Counter(group.tasks[0] for group in groups)
    parts: defaultdict[str | int, list[_Group]] = defaultdict(list)
    for place, group in enumerate(groups):
        task = group.tasks[0]
        parts[task if repeats[task] > _MOST_REPEATS else place].append(group)
    return list(map(_join, parts.values()))


def _fold_middle(groups: list[_Group]) -> list[_Group]:
    depths = sorted({group.depth for group in groups})
    if len(depths) <= _MOST_DEPTHS:
        return groups
    first, last = (sum(group.depth < depths[place] for group in groups) for place in (_FEW, -_FEW))
    return [*groups[:first], _join(groups[first:last]), *groups[last:]]


def _join(groups: Sequence[_Group]) -> _Group:
    tasks = list(dict.fromkeys(task for group in groups for task in group.tasks))
    jobs = [job for group in groups for job in group.jobs]
    return _Group(tasks, groups[0].depth, max(group.last_depth for group in groups), jobs)


def _by_state(jobs: list[str], members: Mapping[str, Member], timings: Mapping[str, Timing]) -> dict[str, list[str]]:
    """Return the ids by state. Only the ledger knows what an "enqueued" job is doing."""
    ids: dict[str, list[str]] = {state: [] for state in JOB_STATES}
    for job in jobs:
        state = SHOWN[members[job].state]
        ids[timings[job].status if state == "enqueued" and job in timings else state].append(job)
    return {state: own for state, own in ids.items() if own}


class Spent(NamedTuple):
    """See `FlowBox`, but these durations are in ms."""

    ran: int
    waited: int
    untimed: int


def has_begun(member: Member) -> bool:
    """Return whether a member may have waited for a worker or run."""
    return member.origin is not None or member.state not in {"pending", "stalled", "skipped"}


class FlowTimes:
    """The times of one flow. The jobs of a box overlap, so time is counted by the clock, and not added up by job."""

    def __init__(
        self, members: Mapping[str, Member], order: StartOrder, timings: Mapping[str, Timing], now: int
    ) -> None:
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
