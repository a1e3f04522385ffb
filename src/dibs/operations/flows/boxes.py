"""Groups the members of a flow into boxes, so that the size of its picture does not depend on their number."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dibs.brokers.flows.contract import Member
from dibs.brokers.flows.rules import SEEN, SHOWN
from dibs.ledger.flow_info import JOB_STATES, FlowBox
from dibs.ledger.timing import Timing

#: A task that is found at more depths is one box.
_MOST_REPEATS = 8
#: If boxes still begin at more depths, those between the first and the last few depths are one box.
_MOST_DEPTHS, _FEW = 24, 3
_Span = tuple[int, int]
#: After the id of a fan-out, it names that job's end. No id has it.
_END = "\n"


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


class StartOrder:
    """The order in which members start: a graph with one more node for each fan-out's end, without unknown inputs.

    It differs from the stored edges where a job has fanned out. That job waits for its children, but ran before them.
    So the children follow it here, and the jobs that need its result follow the last of its children.
    """

    def __init__(self, members: Mapping[str, Member]) -> None:
        self._members = members
        #: The jobs that each job needed for its run. Jobs that needed none are left out.
        self.inputs: dict[str, list[str]] = {}
        #: The parent of each child that needs no other child.
        self.parents: dict[str, str] = {}
        self._children: dict[str, list[str]] = {}
        for job, member in members.items():
            if member.inputs:
                self._add(job, member)
        self._before = {job: list(map(self._end_of, inputs)) for job, inputs in self.inputs.items()}
        for job, children in self._children.items():
            self._add_children(job, children)
        self._depths: dict[str, int] = {}

    def depth(self, job: str) -> int:
        """Return the number of jobs on the longest way to this one, including itself."""
        before, depths = self._before, self._depths
        if job not in before:
            return 1
        open_nodes = [] if job in depths else [job]
        while open_nodes:
            node = open_nodes[-1]
            if node not in depths:
                depths[node] = 0
                open_nodes += [each for each in before[node] if each in before and each not in depths]
            if open_nodes[-1] is node and not depths[open_nodes.pop()]:
                depths[node] = max([depths.get(each, 1) for each in before[node]]) + (node in self._members)
        return depths[job]

    def last_jobs(self, inputs: set[str]) -> set[str]:
        """Return these jobs, with each fan-out replaced by the jobs whose ends complete it."""
        fan_outs = self._children.keys() & inputs
        found, open_nodes = inputs - fan_outs, list(map(self._end_of, fan_outs))
        while open_nodes:
            node = open_nodes.pop()
            if node in self._members:
                found.add(node)
            else:
                open_nodes += self._before[node]
        return found

    def has_fanned_out(self, job: str) -> bool:
        """Return whether a job has children."""
        return job in self._children

    def _add(self, job: str, member: Member) -> None:
        inputs, origin = self._known(member.inputs), self._known(member.origin)
        if job in origin:
            self._children[job] = inputs
            inputs = [each for each in origin if each != job]
        if inputs:
            self.inputs[job] = inputs

    def _add_children(self, job: str, children: list[str]) -> None:
        first = [child for child in children if child not in self.inputs]
        self.parents |= dict.fromkeys(first, job)
        self._before |= dict.fromkeys(first, [job])  # noqa: RUF024 -- the list never changes
        needed = {each for child in children for each in self.inputs.get(child, ())}
        self._before[job + _END] = [self._end_of(child) for child in children if child not in needed] or [job]

    def _known(self, lines: str | None) -> list[str]:
        return [job for job in lines.split("\n") if job in self._members] if lines else []

    def _end_of(self, job: str) -> str:
        return job + _END if job in self._children else job
