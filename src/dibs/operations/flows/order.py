"""The order in which the members of a flow start.

It differs from the stored edges where a job has fanned out. That job waits for its children, but it ran before them.
So the children follow it here, and the jobs that need its result follow the last of its children.
"""

from __future__ import annotations

from collections.abc import Mapping

from dibs.brokers.flows.contract import Member

#: After the id of a fan-out, it names that job's end. No id has it.
_END = "\n"


class StartOrder:
    """A graph of the members, with one more node for the end of each fan-out. Unknown inputs are ignored."""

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
