"""Finds jobs by their arguments. No index has them, so it reads the newest jobs of a selection.

A term is compared with the job's tag of that name, or else with its argument. Jobs with a tag for every term are
left to the index of tags.
"""

import math
import re
import time
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from typing import Any, NamedTuple

from msgspec import Raw

from dibs.brokers.tables.tags import read_headers
from dibs.ledger.job_info import JobSelection, SelectedJob
from dibs.ledger.ledger import Ledger
from dibs.model.body import as_written
from dibs.model.headers import KEYWORDS, read_tags
from dibs.operations.arguments import TOO_LARGE, ArgumentNames, as_tag
from dibs.operations.batches import in_batches

#: The most jobs whose arguments a search reads, over all its pages.
MOST_SEARCHED = 100_000
NOT_INSIDE = "A search compares whole arguments, and does not look inside dicts and lists."
#: The most tasks that a note names.
_NAMED = 3


class Place(NamedTuple):
    """How far a scan has come."""

    #: The position of the last job that it has read. None at the start.
    before: int | None = None
    searched: int = 0


class ArgumentScan:
    """One part of a search, and what it could not read.

    `tag_names` has the tasks that declare each of some tags. For these, other unknown tasks match only by their tags.
    """

    def __init__(
        self,
        names: ArgumentNames,
        selection: JobSelection,
        start: Place,
        tag_names: Mapping[str, Container[str]] | None = None,
    ) -> None:
        self._names = names
        self._tag_names = tag_names or {}
        self._selection = selection
        self._wanted = {term.name for term in selection.tags}
        #: No JSON encoder escapes these characters, so a job without them needs no decoding.
        self._word = max(
            (part for term in selection.tags for part in re.findall(r"\w*", term.text, re.ASCII)), key=len
        )
        self._needle = self._word.encode()
        #: By id, newest first: the place from which a scan finds this job first.
        self.found: dict[str, Place] = {}
        #: None at the end of the search.
        self.next: Place | None = start
        self.searched = start.searched
        #: The selection has more than `MOST_SEARCHED` jobs.
        self._has_older = False
        self._too_large = Counter[str]()
        #: The unknown tasks that have a wanted value in a positional argument, and in a keyword argument.
        self._unnamed: set[str] = set()
        self._unplaced: set[str] = set()
        #: The unknown tasks that match one of `tag_names` only by an argument.
        self._untagged: set[str] = set()
        #: The arguments that are a dict or a list, and have a wanted value inside.
        self._nested: set[str] = set()

    def run(self, ledger: Ledger, limit: float = math.inf, timeout: float | None = None) -> ArgumentScan:
        """Read until `limit` jobs are found, the time is over, or the search ends."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        before = self.next.before if self.next else None
        for calls, position in ledger.calls(self._selection, before, self._names.tasks_without(self._wanted)):
            for seq, job_id, task, headers, body in calls:
                if self.searched >= MOST_SEARCHED:
                    self.next, self._has_older = None, True
                    return self
                if self._matches(task, headers, body):
                    self.next = Place(seq + 1, self.searched)
                    if len(self.found) >= limit:
                        return self
                    self.found[job_id] = self.next
                self.searched += 1
            if position is not None and time.monotonic() >= deadline:
                self.next = Place(position, self.searched)
                return self
        self.next = None
        return self

    def check(self, ledger: Ledger, jobs: Iterable[SelectedJob]) -> None:
        """Read these jobs instead of the selection, however many they are and whatever their state is now."""
        skipped = set(self._names.tasks_without(self._wanted))
        for part in in_batches([job.id for job in jobs if job.task not in skipped]):
            for calls, _ in ledger.calls(JobSelection(ids=frozenset(part)), None, ()):
                for _, job_id, task, headers, body in calls:
                    if self._matches(task, headers, body):
                        self.found[job_id] = Place()
                self.searched += len(calls)
        self.next = None

    def _matches(self, task: str, headers: str | None, body: bytes | None) -> bool:
        if body == b"":
            self._too_large.update([] if self._wanted <= _tags(headers).keys() else [task])
        if not body or (body.find(self._needle) < 0 and self._word not in (headers or "")):
            return False
        return self._fits(task, headers, body)

    def _fits(self, task: str, headers: str | None, body: bytes) -> bool:
        stored = read_headers(headers) if headers else {}
        tags, arguments, doubts = read_tags(stored), None, list[set[str]]()
        for term in self._selection.tags:
            if term.name in tags:
                if not term.matches(tags):
                    return False
                continue
            arguments = arguments or self._name(task, body, stored)
            if term.name in arguments:
                if not term.matches_text(text := as_tag(arguments[term.name])):
                    if bytes(arguments[term.name]).startswith((b"[", b"{")) and term.text in (text or ""):
                        self._nested.add(term.name)
                    return False
                if task not in self._tag_names.get(term.name, (task,)) and task not in self._names.tasks:
                    doubts.append(self._untagged)
                continue
            is_place = term.name.isdecimal()
            unsure = self._unplaced if is_place else self._unnamed
            if task in self._names.tasks or task in unsure:
                return False
            others = (value for name, value in arguments.items() if name.isdecimal() != is_place)
            if not any(term.matches_text(as_tag(value)) for value in others):
                return False
            doubts.append(unsure)
        for unsure in doubts:
            unsure.add(task)
        return arguments is not None and not doubts

    def _name(self, task: str, body: bytes, headers: Mapping[str, Any]) -> dict[str, Raw]:
        """Without its app, a keyword that is stored by position has both its name and its place."""
        named = self._names.name(task, as_written(body, headers)) or {}
        has_places = KEYWORDS in headers and task not in self._names.tasks
        return named | (self._names.name(task, body) or {}) if has_places else named

    @property
    def is_complete(self) -> bool:
        """Whether it has read the arguments of every selected job that could match."""
        return not (self.next or self._has_older or self.gap)

    def describe(self) -> str:
        """Say how far the search has read, and which jobs it could not check."""
        text = f"Searched all tags, and the arguments of the newest {_jobs(self.searched)}"
        if self._has_older:
            text += ". To reach older jobs, narrow the filter. A tag would reach them all: add tags= to the task."
        else:
            text += " so far. A tag would reach all jobs at once." if self.next else ", which is the whole selection."
        if self.gap:
            text += f" {self.gap}"
        if self._nested:
            text += f" The argument {_list(self._nested)} is a dict or a list. {NOT_INSIDE}"
        return text

    @property
    def has_skipped_known_task(self) -> bool:
        """Whether `gap` is about a task of the app, which is certain to take such an argument."""
        return not self._too_large.keys().isdisjoint(self._names.tasks)

    @property
    def gap(self) -> str:
        """Names the jobs that it has read but could not check. Empty if there are none."""
        text = ""
        if self._too_large:
            jobs = _jobs(self._too_large.total())
            text += f" Not searched: {jobs} whose arguments are {TOO_LARGE} or not in the ledger."
        if self._unnamed:
            text += (
                f" Jobs of {_list(self._unnamed)} have such a value, but only their app knows the names of "
                "positional arguments. Pass it with --app, or search by position, as in 1=VALUE."
            )
        if self._untagged:
            text += (
                f" Jobs of {_list(self._untagged)} have such an argument, but not the tag. To include them, add "
                "--task or --app."
            )
        if self._unplaced:
            text += (
                f" Jobs of {_list(self._unplaced)} have such a value in a keyword argument, which has no position. "
                "Search by its name, as in NAME=VALUE."
            )
        return text.lstrip()


def _tags(headers: str | None) -> dict[str, str]:
    return read_tags(read_headers(headers)) if headers else {}


def _list(tasks: set[str]) -> str:
    return ", ".join(sorted(tasks)[:_NAMED]) + " and more" * (len(tasks) > _NAMED)


def _jobs(count: int) -> str:
    return f"{count:,} {'job' if count == 1 else 'jobs'}"
