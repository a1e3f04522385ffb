"""Cancels the unfinished jobs that match filters, or a whole flow.

Finding and cancelling are two steps, so a tool can ask between. The jobs that were found are cancelled, even if they
fail, snooze or become due in between. A later job is spared, even if it has the id of one of them.
"""

import functools
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from dibs.brokers.contract import Broker, CancelAnswer
from dibs.brokers.flows.rules import SEEN
from dibs.errors import BadOption
from dibs.ledger.job_info import ENDED, STATUSES, UNFINISHED, JobSelection, Matches, SelectedJob, Status
from dibs.ledger.ledger import Ledger
from dibs.model.headers import FLOW
from dibs.model.names import check_id
from dibs.operations.actions import audit, impact
from dibs.operations.batches import in_batches, raise_if_gap, read_again, read_stalled, require_values
from dibs.operations.flows.report import MOST_DRAWN
from dibs.operations.search import JobFilters, select_ids, select_jobs

_WAITING: frozenset[Status] = frozenset({"ready", "delayed"})
_TAKEN: frozenset[CancelAnswer] = frozenset({"cancelled", "requested"})
#: A job that has started and may not be stopped can fail at once, and wait again. It gets this many more checks, with
#: a pause of this many seconds before each.
_CHECKS, _PAUSE = 10, 0.1


def cancel(broker: Broker, ids: Collection[object], filters: JobFilters) -> int:
    if bool(ids) == bool(filters):
        raise BadOption("Pass either job ids or a filter. Nothing was changed.")
    with audit.as_one_action():
        if ids:
            answers = Counter(audit.cancel(broker, sorted(map(check_id, select_ids(ids)))).values())
        else:
            found = BulkCancel(broker, filters)
            answers = found.carry_out()
            raise_if_gap(found.gap, answers["cancelled"] + answers["requested"])
    return answers["cancelled"] + answers["requested"]


class BulkCancel:
    """The unfinished jobs that match all filters now. Without a filter, those are all unfinished jobs.

    A filter that names a flow, and no state, also selects its stalled jobs.

    A tool passes `find` to select the jobs that it shows. It gets the selected states.

    Raises:
        BadOption: a filter is empty or invalid, or selects jobs that have ended.
    """

    def __init__(
        self, broker: Broker, filters: JobFilters, find: Callable[[frozenset[Status]], Matches] | None = None
    ) -> None:
        selection = select_jobs(filters)
        require_values(filters)
        require_values({tag.name: tag.text for tag in selection.tags if not tag.is_prefix})
        if selection.reason is not None or ENDED.intersection(selection.statuses or ()):
            raise BadOption("Only unfinished jobs can be cancelled; drop dead letters instead. Nothing was changed.")
        self._broker = broker
        self._has_filter = bool(filters)
        statuses = UNFINISHED
        self._details = audit.describe_filters(filters)
        if selection.statuses is not None:
            statuses = selection.statuses
            self._details = audit.describe_filters({"state": " or ".join(sorted(statuses)), **filters})
        #: The states in which a job that was found can be cancelled.
        self._statuses = statuses | _WAITING
        #: The last enqueued first, so that cancelling the first job of an ordered key does not start the next.
        self.jobs, self.gap = find(statuses) if find else broker.ledger.unfinished(selection)
        if selection.statuses is None and any(tag.name == FLOW for tag in selection.tags):
            # A list finds no private job by its tags.
            private = broker.ledger.unfinished(replace(selection, reason="dependency", refuses_private=True)).jobs
            jobs = {job.id: job for job in (*self.jobs, *read_stalled(broker.ledger, selection), *private)}
            self.jobs = sorted(jobs.values(), key=lambda job: job.enqueued or 0, reverse=True)
        self.queues = sorted({job.queue for job in self.jobs})
        #: The jobs that `carry_out` has cancelled, or asked their workers to cancel.
        self.taken: list[SelectedJob] = []

    def describe(self) -> str:
        """Return the count for a question, such as "3 jobs (1 delayed, 2 ready)"."""
        counts = Counter(job.status for job in self.jobs)
        names = {status: "stalled" if status == "dead" else status for status in STATUSES if counts[status]}
        states = ", ".join(f"{counts[status]:,} {name}" for status, name in names.items())
        return f"{len(self.jobs):,} {'job' if len(self.jobs) == 1 else 'jobs'} ({states})"

    def count_others(self) -> int | None:
        """Return the number of other jobs in their flows that would be cancelled. See `impact.py`."""
        return impact.of_search(self._broker, "cancel", lambda: [job.id for job in self.jobs])

    def carry_out(self) -> Counter[CancelAnswer]:
        """Cancel the jobs, inside `audit.acting`. A job that has ended, or may not be stopped, counts as "over"."""
        answers: dict[str, CancelAnswer] = {}
        audit.count_others("cancel", self.count_others)
        started = self._cancel_all(self.jobs, answers)
        for _ in range(_CHECKS):
            if started:
                time.sleep(_PAUSE)
                started = self._cancel_all(started, answers)
        self.taken = [job for job in self.jobs if job.id in answers]
        return Counter(answers.get(job.id, "over") for job in self.jobs)

    def _cancel_all(self, jobs: Sequence[SelectedJob], answers: dict[str, CancelAnswer]) -> list[SelectedJob]:
        """Add to the answers, and return the jobs that are spared because they are running."""
        started: list[SelectedJob] = []

        def cancel_batch(batch: Sequence[SelectedJob]) -> int:
            present = read_again(self._broker.ledger, batch)
            started.extend(job for job in present if job.status == "running" and job.status not in self._statuses)
            ids = [job.id for job in present if job.status in self._statuses]
            if "pending" in self._statuses and (dead := frozenset(job.id for job in present if job.status == "dead")):
                ids += [job.id for job in read_stalled(self._broker.ledger, JobSelection(ids=dead))]
            taken: dict[str, CancelAnswer]
            taken = {job_id: answer for job_id, answer in self._broker.cancel(ids).items() if answer in _TAKEN}
            # The cancel of another member of its flow may have cancelled a job.
            rest = read_again(self._broker.ledger, [job for job in batch if job.id not in taken])
            taken.update((job.id, "cancelled") for job in rest if job.status == "cancelled")
            answers.update(taken)
            return len(taken)

        for batch in in_batches(jobs):
            act = functools.partial(cancel_batch, batch)
            targets = self.queues if self._has_filter else [job.id for job in batch]
            audit.counted(self._broker, "cancel", targets, act, details=self._details)
        return [job for job in started if job.id not in answers]


def describe_tasks(jobs: Sequence[SelectedJob]) -> str:
    """Return a sentence with the number of jobs of each task."""
    counts = Counter(job.task or "no task" for job in jobs)
    return f"Jobs by task: {', '.join(f'{task} ({counts[task]:,})' for task in sorted(counts))}."


def leave_out_requested(ledger: Ledger, jobs: list[SelectedJob]) -> tuple[list[SelectedJob], str]:
    """Return the jobs without a cancel request, and a sentence on the others if there are any.

    On RabbitMQ a cancelled job waits until a worker receives it. A confirmation does not offer such a job again.
    """
    requested = ledger.awaiting_cancel(jobs)
    noun = "job" if len(requested) == 1 else "jobs"
    note = f"Left out: {len(requested):,} {noun} whose cancel is already requested." if requested else ""
    return [job for job in jobs if job.id not in requested], note


def cancel_flow(broker: Broker, job_id: str) -> bool:
    """Cancel the unfinished and stalled jobs of a job's flow, inside `audit.acting`. Return whether it had any.

    A flow may have several last jobs, and jobs that no waiting job needs any more.
    """
    found = broker.flows.whole(job_id, MOST_DRAWN)
    if found is None or found[0].status == "finished":
        return False
    flow, members = found
    left = [member for member in members if member.state == "stalled" or member.state not in SEEN]
    # Cancelling a waiting job cancels its inputs. In one call, no cancelled input can release a cleanup.
    waiting = (member.inputs for member in left if member.inputs and member.state in {"pending", "stalled"})
    inputs = {job for lines in waiting for job in lines.split("\n")}
    last_jobs = [member.job for member in left if member.job not in inputs] if members else [flow.id]
    return not {"cancelled", "requested"}.isdisjoint(audit.cancel(broker, last_jobs).values())
