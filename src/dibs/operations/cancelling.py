"""Cancels the unfinished jobs that match filters. Finding and cancelling are two steps, so a tool can ask between.

Only the jobs that were found are cancelled. A later job is spared, even if it has the id of one of them.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence

from msgspec.structs import replace

from dibs.brokers.contract import Broker, CancelAnswer
from dibs.errors import BadOption
from dibs.ledger.job_info import ENDED, STATUSES, JobInfo, Status
from dibs.model.names import check_id
from dibs.operations import audit, reach
from dibs.operations.batches import SelectedJob, in_batches, read_batches, require_values
from dibs.operations.search import JobFilters, select_ids, select_jobs


def cancel(broker: Broker, ids: Collection[object], filters: JobFilters) -> int:
    if bool(ids) == bool(filters):
        raise BadOption("Pass either job ids or a filter. Nothing was changed.")
    with audit.as_one_action():
        if ids:
            answers = Counter(audit.cancel(broker, sorted(map(check_id, select_ids(ids)))).values())
        else:
            answers = Cancellation(broker, filters).carry_out()
    return answers["cancelled"] + answers["requested"]


class Cancellation:
    """The unfinished jobs that match all filters now. Without a filter, those are all unfinished jobs.

    A tool passes `find` to select the jobs that it shows. It gets the states that may be cancelled.

    Raises:
        BadOption: a filter is empty or invalid, or selects jobs that have ended.
    """

    def __init__(
        self,
        broker: Broker,
        filters: JobFilters,
        find: Callable[[frozenset[Status]], Iterable[JobInfo]] | None = None,
    ) -> None:
        selection = select_jobs(filters)
        require_values(filters)
        require_values({tag.name: tag.text for tag in selection.tags if not tag.is_prefix})
        if selection.reason is not None or ENDED.intersection(selection.statuses or ()):
            raise BadOption("Only unfinished jobs can be cancelled; drop dead letters instead. Nothing was changed.")
        self._broker = broker
        self._has_filter = bool(filters)
        self._statuses: frozenset[Status] = frozenset(STATUSES) - ENDED
        self._details = audit.describe_filters(filters)
        if selection.statuses is not None:
            self._statuses = selection.statuses
            self._details = audit.describe_filters({"state": " or ".join(sorted(self._statuses)), **filters})
        batches = read_batches(broker.ledger, replace(selection, statuses=self._statuses))
        found = find(self._statuses) if find else (job for batch in batches for job in batch)
        #: Newest first, so that cancelling the first job of an ordered key does not start the next.
        self.jobs = [SelectedJob.of(job) for job in found]
        self.queues = sorted({job.queue for job in self.jobs})

    def describe(self) -> str:
        """Return the count for a question, such as "3 jobs (1 delayed, 2 ready)"."""
        counts = Counter(job.status for job in self.jobs)
        states = ", ".join(f"{counts[status]:,} {status}" for status in STATUSES if counts[status])
        return f"{len(self.jobs):,} {'job' if len(self.jobs) == 1 else 'jobs'} ({states})"

    def count_others(self) -> int | None:
        """Return the number of other jobs in their flows that would be cancelled. See `dibs.operations.reach`."""
        return reach.of_search(self._broker, "cancel", lambda: [job.id for job in self.jobs])

    def carry_out(self) -> Counter[CancelAnswer]:
        """Cancel the jobs, inside `audit.acting`. A job that has left the selected states counts as "over"."""
        answers: Counter[CancelAnswer] = Counter()

        def cancel_batch(batch: Sequence[SelectedJob]) -> int:
            counts = self._cancel(batch)
            answers.update(counts)
            return counts["cancelled"] + counts["requested"]

        audit.count_others("cancel", self.count_others)
        for batch in in_batches(self.jobs):
            act = functools.partial(cancel_batch, batch)
            targets = self.queues if self._has_filter else [job.id for job in batch]
            audit.counted(self._broker, "cancel", targets, act, details=self._details)
        return answers

    def _cancel(self, batch: Sequence[SelectedJob]) -> Counter[CancelAnswer]:
        ids = [job_id for job_id, status in self._read_statuses(batch).items() if status in self._statuses]
        answers = self._broker.cancel(ids)
        rest = [job for job in batch if answers.get(job.id) not in {"cancelled", "requested"}]
        statuses = self._read_statuses(rest) if rest else {}
        for job in rest:  # another selected job of its flow may have taken it along
            answers[job.id] = "cancelled" if statuses.get(job.id) == "cancelled" else "over"
        return Counter(answers.values())

    def _read_statuses(self, jobs: Sequence[SelectedJob]) -> dict[str, Status]:
        found = self._broker.ledger.find([job.id for job in jobs])
        return {
            job.id: found[job.id].status for job in jobs if job.id in found and found[job.id].enqueued == job.enqueued
        }
