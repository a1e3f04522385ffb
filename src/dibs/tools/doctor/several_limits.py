"""Findings about tasks whose limits can hinder each other. They follow from the app's declarations alone."""

from collections.abc import Iterator, Mapping
from itertools import combinations, permutations

from dibs.client.gating import Gating
from dibs.model.keys import Declared, Terms, to_terms
from dibs.text.spelling import list_names
from dibs.tools.doctor.finding import Finding

#: The limits of one task, each with the names in its `by`.
_Limits = Mapping[str, frozenset[str]]


def check_several_limits(gating: Gating) -> Iterator[Finding]:
    """Yield the findings of each task."""
    users: dict[str, set[str]] = {}
    for task, limits in gating.limits_by_task.items():
        for name in limits:
            users.setdefault(name, set()).add(task)
    for task, limits in sorted(gating.limits_by_task.items()):
        yield from _check_rivals(task, limits, users)
        yield from _check_unrelated_keys(task, limits)
        yield from _check_bursts(task, limits, gating.limits)


def _check_rivals(task: str, limits: _Limits, users: Mapping[str, set[str]]) -> Iterator[Finding]:
    """Find two limits that the task needs together, while other tasks can fill one without the other."""
    for one, other in permutations(limits, 2):
        rivals = sorted(users[one] - users[other])
        has_other_keys = limits[one] - limits[other]  # the task's own jobs, of other tenants, can fill `other`
        if rivals and (has_other_keys or users[other] - users[one]):
            yield Finding(
                name="limits-may-starve",
                severity="warning",
                what=f"Task {task!r} needs the limits {one!r} and {other!r} at once, but these tasks have only "
                f"the first: {list_names(rivals)}.",
                why=f"While they keep {one!r} full and other jobs keep {other!r} full, a job that needs both "
                "waits, whatever its priority.",
                mend=f"give those tasks a limit of their own instead of {one!r}, or {other!r} too if it applies",
            )
            return


def _check_unrelated_keys(task: str, limits: _Limits) -> Iterator[Finding]:
    """Find two limits that the task's own jobs can fill separately, such as one per tenant and one per host."""
    for one, other in combinations(limits, 2):
        if limits[one] - limits[other] and limits[other] - limits[one]:
            one_by, other_by = (" and ".join(sorted(limits[name])) for name in (one, other))
            yield Finding(
                name="limits-may-starve",
                severity="note",
                what=f"Task {task!r} has the limit {one!r} per {one_by}, and {other!r} per {other_by}.",
                why=f"While one backlog keeps a job's {one_by} busy and another its {other_by}, the job waits, "
                "whatever its priority.",
                mend="if such jobs wait too long, raise one of the limits until it is rarely full",
            )
            return


def _check_bursts(task: str, limits: _Limits, declared: Mapping[str, Declared]) -> Iterator[Finding]:
    """Find a rate whose even spacing keeps the task far below another rate for the same jobs."""
    for one, other in permutations(limits, 2):
        if limits[one] == limits[other] and _needs_burst(to_terms(declared[one]), to_terms(declared[other])):
            yield Finding(
                name="rate-lacks-burst",
                severity="note",
                what=f"Task {task!r} has the rates {one!r} and {other!r}, and the first has no burst.",
                why="Its starts are spaced evenly, also after a wait, so jobs can start far below both rates.",
                mend=f"give {one!r} a burst=, and lower its rate by as much",
            )


def _needs_burst(terms: Terms, other: Terms) -> bool:
    """A rate must catch up after another one's large cost, or it is a quota over a longer period."""
    if not (terms.rate and other.rate) or terms.burst > 1:
        return False
    is_slower = terms.rate / terms.per < other.rate / other.per
    return other.has_costs or (terms.per > other.per and is_slower and not terms.has_costs)
