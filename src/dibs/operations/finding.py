"""The operator's search: `NAME=VALUE` matches a tag, or else an argument. `app.jobs` matches only tags.

A page merges two lists that share no job: one from the index of tags, and one from an `ArgumentScan`.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.errors import BrokerError
from dibs.ledger.job_info import (
    ENDED,
    STATUSES,
    UNFINISHED,
    JobCounts,
    JobInfo,
    JobSelection,
    Matches,
    Page,
    SelectedJob,
    Status,
    read_cursor,
)
from dibs.ledger.ledger import Ledger
from dibs.model.headers import FLOW
from dibs.model.selection import Prefix, refuse_private, without_values
from dibs.operations.argument_scan import ArgumentScan, Place
from dibs.operations.arguments import ArgumentNames
from dibs.operations.batches import in_batches, read_batches
from dibs.operations.search import JobFilters, find_jobs, select_jobs

#: Seconds after which a search stops, and offers to continue.
TIMEOUT = 2.0
#: No tag comes after this cursor.
_END = "0"
_INEXACT = " RabbitMQ's ledger lacks jobs from before its retention, and waiting jobs that other programs published."
_ALL = frozenset(STATUSES)
#: The most unfinished jobs whose arguments are counted exactly, which takes about a second.
_MOST_UNFINISHED = 50_000


class Found(NamedTuple):
    """A page of a search."""

    page: Page
    #: How far the arguments were searched. Empty if tags gave the whole answer.
    note: str = ""


class JobSearch:
    """The jobs that match filters. It raises `BadOption` for an invalid one."""

    def __init__(self, broker: Broker, names: ArgumentNames, filters: JobFilters) -> None:
        self._ledger = broker.ledger
        self._caveat = "" if broker.capabilities.is_ledger_exact else _INEXACT
        self._names = names
        self._filters = filters
        self._selection = select_jobs(filters)
        self._needs_scan = any(term.name != FLOW for term in self._selection.tags)
        #: `Found.note` for `read_all`, once that has ended.
        self.note = ""
        #: The names that `read_all` has treated as tags.
        self.tag_names: set[str] = set()

    def read_page(
        self,
        *,
        limit: int,
        after: str | None = None,
        timeout: float,
        reuse: Callable[[Callable[[], ArgumentScan]], ArgumentScan] | None = None,
    ) -> Found:
        """Return a page, newest first. `reuse` is a cache for the scan, which may then take the whole `TIMEOUT`."""
        tag_after, start = _read_cursor(after)
        tagged = find_jobs(self._ledger, self._filters, limit=limit, after=tag_after, timeout=timeout)
        if start is None or not self._needs_scan:
            return Found(tagged)
        fresh = ArgumentScan(self._names, self._selection, start)
        if reuse is None:
            scan = fresh.run(self._ledger, limit, timeout)
        else:
            scan = reuse(lambda: fresh.run(self._ledger, limit, TIMEOUT))
        # A worker may have tagged a job since the scan.
        tagged_ids = {job.id for job in tagged.jobs}
        others = [job for job in self._read(self._selection, scan.found) if job.id not in tagged_ids]
        share = sum(job.id in tagged_ids for job in islice(_merge(tagged.jobs, others), limit))
        if share == 0 and tagged.jobs:
            tagged = replace(tagged, jobs=[], next=tag_after or "")
        elif share < len(tagged.jobs):  # only the ledger knows the cursor of a shorter page
            tagged = find_jobs(self._ledger, self._filters, limit=share, after=tag_after, timeout=timeout)
        shown, left = others[: limit - share], others[limit - share :]
        cursor = _write_cursor(tagged.next, scan.found[left[0].id] if left else scan.next)
        jobs = list(_merge(tagged.jobs, shown))
        page = replace(tagged, jobs=jobs, next=cursor, is_cut=cursor is not None and len(jobs) < limit)
        return Found(page, "" if jobs and not others and scan.is_complete else scan.describe() + self._caveat)

    def read_all(
        self, statuses: frozenset[Status], *, prefers_tags: bool = False, refuses_private: bool = False
    ) -> Matches:
        """Return all matches in these unfinished states. Unlike a page, it searches any number of arguments.

        With `prefers_tags`, the name of a stored or declared tag matches the arguments only of the app's tasks,
        and of those that declare it. See `JobSelection` for `refuses_private`.

        Raises:
            UsageError: a private job may match by an argument.
        """
        narrow = replace(self._selection, statuses=statuses & (self._selection.statuses or statuses))
        if not self._needs_scan:
            return self._ledger.unfinished(narrow)
        # Only this read depends on states, so a job that changes its state afterwards is still found.
        jobs, gap = self._ledger.unfinished(replace(narrow, tags=()))
        with_tags = JobSelection(
            queue=narrow.queue, task=narrow.task, tags=narrow.tags, refuses_private=refuses_private
        )
        tagged = {job.id for job in self._ledger.unfinished(with_tags).jobs}
        names = {term.name for term in narrow.tags}
        untagged = [job for job in jobs if job.id not in tagged]
        tags, doubt = self._find_tags(names if untagged else set())
        self.tag_names = set(tags)
        self._check_private(untagged, tags, prefers_tags=prefers_tags)
        scan = ArgumentScan(self._names, narrow, Place(), tags if prefers_tags else None)
        scan.check(self._ledger, untagged)
        self.note = scan.describe() + self._caveat + doubt if scan.found or not scan.is_complete else ""
        if scan.gap and (scan.has_skipped_known_task or self.tag_names != names):
            gap = f"{gap} {scan.gap}".strip()
        return Matches([job for job in jobs if job.id in tagged or job.id in scan.found], gap)

    def _check_private(self, jobs: list[SelectedJob], tags: dict[str, set[str]], *, prefers_tags: bool) -> None:
        """Refuse if only the arguments of a private job could tell whether it matches."""
        terms = [term for term in self._selection.tags if term.name != FLOW]
        names, known = {term.name for term in terms}, self._names.tasks
        suspects = self._names.private_with(names)
        private = [job for job in jobs if job.task in suspects or (job.is_private and job.task not in known)]
        if not private:
            return
        with_names = JobSelection(ids=frozenset(job.id for job in private), tags=without_values(terms))
        tagged = {job.id for job in self._ledger.unfinished(with_names).jobs}
        are_tags = prefers_tags and (tagged or tags.keys() >= names)
        for job in private:
            may_take = job.task in known or not are_tags or any(job.task in tasks for tasks in tags.values())
            if job.task and may_take and job.id not in tagged:
                refuse_private(job.task, terms)

    def _find_tags(self, names: set[str]) -> tuple[dict[str, set[str]], str]:
        """Return the names that are tags, each with the workers' tasks that declare it, and why those are unknown."""
        found = {name: set[str]() for name in names if self._names.tasks_with_tag({name}) or self._is_tag(name)}
        spellings = {text: name for name in names for text in (name, f"Header({name!r})")}
        try:
            for task, tag in () if all(map(found.get, names)) else self._ledger.declared_tags():
                if tag in spellings:
                    found.setdefault(spellings[tag], set()).add(task)
        except BrokerError as error:
            return found, f" The tags that workers declare could not be read: {error}"
        return found, ""

    def _is_tag(self, name: str) -> bool:
        """Tell whether some job has this tag."""
        return bool(find_jobs(self._ledger, {"tags": {name: Prefix("")}}, limit=1, after=None, timeout=0).jobs)

    def _read(self, selection: JobSelection, ids: Collection[str]) -> Iterator[JobInfo]:
        for part in in_batches(list(ids)):
            for batch in read_batches(self._ledger, replace(selection, tags=(), ids=frozenset(part))):
                yield from batch


def _merge(*lists: Iterable[JobInfo]) -> Iterator[JobInfo]:
    yield from heapq.merge(*lists, key=lambda job: (job.enqueued or 0, job.id), reverse=True)


def _write_cursor(tag_after: str | None, place: Place | None) -> str | None:
    """None stands for a list that has ended, and "" for the start of the tags."""
    if place is None:
        return ".." if tag_after == "" else tag_after
    return f"{_END if tag_after is None else tag_after}.{place.before}.{place.searched}"


def _read_cursor(after: str | None) -> tuple[str | None, Place | None]:
    if after is None:
        return None, Place()
    if after.count(".") != 2:
        return after, None
    tag_after, before, searched = after.split(".")
    return tag_after or None, Place(read_cursor(before), read_cursor(searched)) if before else None


def count_by_status(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    """Count the jobs that a `JobSearch` lists for each status, under the selection's other conditions.

    The selected statuses get a scan of their own, so that it reaches as far back as the scan of their list.
    """
    counts = ledger.count(replace(selection, statuses=None))
    if all(term.name == FLOW for term in selection.tags):
        return counts
    left = _ALL
    if (unfinished := _count_unfinished(ledger, names, selection)) is not None:
        counts, left = counts.plus(unfinished), ENDED
    selected = selection.statuses or _ALL
    for statuses in filter(None, (left & selected, left - selected)):
        counts = counts.plus(_count_by_argument(ledger, names, replace(selection, statuses=statuses)))
    return counts


def _count_unfinished(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts | None:
    """Count from one snapshot, because a scan misses a job that fails meanwhile. None if there are too many."""
    candidates = replace(selection, tags=(), statuses=UNFINISHED)
    numbers, cut = ledger.count(candidates)
    if cut or numbers.total() > _MOST_UNFINISHED:
        return None
    jobs = ledger.unfinished(candidates).jobs
    scan = ArgumentScan(names, selection, Place())
    scan.check(ledger, jobs)
    found = Counter[Status](job.status for job in jobs if job.id in scan.found)
    return JobCounts(found, frozenset() if scan.is_complete else UNFINISHED)


def _count_by_argument(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    scan = ArgumentScan(names, selection, Place()).run(ledger, timeout=TIMEOUT)
    counts = ledger.count(replace(selection, tags=(), ids=frozenset(scan.found)))
    return counts if scan.is_complete else counts._replace(cut=selection.statuses or _ALL)
