"""Cancels or starts the jobs that a page shows: the selected ones, all that match its filter, or a whole flow."""

from typing import cast
from urllib.parse import parse_qsl

from dibs.dashboard import confirmed
from dibs.dashboard.forms import Confirmation, Form
from dibs.dashboard.page import BadQuery, read_query
from dibs.dashboard.pages.jobs import JobsQuery, select
from dibs.dashboard.source import DataSource
from dibs.ledger.job_info import JobSelection, Matches, SelectedJob, Status
from dibs.model.message import now_ms
from dibs.operations.actions import impact
from dibs.operations.actions.cancelling import BulkCancel, cancel_flow, describe_tasks, leave_out_requested
from dibs.operations.actions.retry_now import start_now
from dibs.operations.batches import raise_if_gap
from dibs.operations.finding import JobSearch
from dibs.operations.flows.report import describe_counts
from dibs.operations.search import JobFilters

_DELAYED: frozenset[Status] = frozenset({"delayed"})
_CANCEL_WARNING = "If a job is running, other jobs of its executor may be restarted."
_ENDED = ("done", "cancelled", "dead")


class _Chosen:
    """The jobs that a form meant at the time of its question."""

    def __init__(self, source: DataSource, form: Form) -> None:
        self._ledger = source.ledger
        #: Names the jobs that `find` has left out.
        self.left_out = ""
        self._confirmed = form.number("count") if "sure" in form.fields else None
        self._asked = now_ms() if self._confirmed is None else min(form.number("asked"), now_ms())
        self._form = form
        self._ids = form.fields.get("job", ())
        self._query: JobsQuery | None = None
        self.filters = JobFilters()
        if form.one("which") == "matching":
            self._query = cast("JobsQuery", read_query(JobsQuery, parse_qsl(form.one("filter").removeprefix("?"))))
            if self._query.missing:
                raise BadQuery("No job matches this search. Nothing was changed.")
            self.filters = select(source, self._query, self._asked)
        elif not self._ids:
            raise BadQuery("No job is selected. Select at least one and try again.")
        self._search = JobSearch(source.broker, source.names, self.filters)

    def find(self, statuses: frozenset[Status]) -> Matches:
        """Return the jobs that were in these states at the question, and can still be cancelled."""
        if (counted := confirmed.read_jobs(self._form, self._ledger)) is not None:
            return counted
        if self._query is None:
            jobs, gap = self._ledger.unfinished(JobSelection(ids=frozenset(self._ids), statuses=statuses))
        else:
            jobs, gap = self._search.read_all(statuses, refuses_private=True)  # a count would confirm a guess
        jobs, self.left_out = leave_out_requested(self._ledger, jobs)
        if self._confirmed is not None:
            jobs = [job for job in jobs if self._arrival(job) <= self._asked]
            if len(jobs) > self._confirmed:
                raise confirmed.refuse_more("jobs")
        elif not jobs:
            raise_if_gap(gap, 0)
        return Matches(jobs, gap)

    def _arrival(self, job: SelectedJob) -> int:
        """Return the earliest time at which the job can have matched."""
        if "status" not in self.filters:
            return job.enqueued or 0
        due = job.due if job.status == "ready" else None
        return max(job.enqueued or 0, job.started or 0, due or 0)

    def ask(self, text: str, found: Matches, warning: str, others: str = "") -> Confirmation:
        """Return the question, with the filter in words."""
        tasks = describe_tasks(found.jobs) if found.jobs else ""
        hint = " ".join(filter(None, (self._describe(), tasks, self._search.note, self.left_out)))
        about = confirmed.write_jobs(self._asked, found)
        if found.gap:
            warning = f"Other jobs may match too, and could not be checked. {warning}"
        return Confirmation(text, about, warning, hint=hint, others=others, is_possible=bool(found.jobs))

    def _describe(self) -> str:
        if (query := self._query) is None:
            return f"You selected {len(self._ids):,}."
        given = {
            "state": query.status,
            "queue": self.filters.get("queue"),
            "task": self.filters.get("task"),
            "search": query.tags,
            "error group": query.error,
            "the last": not query.start and query.since,
            "time": (query.start or query.end) and query.read(self._asked).describe(),
        }
        words = ", ".join(f"{label} {value}" for label, value in given.items() if value)
        return f"Filter: {words or 'none, so this covers all queues'}. Jobs that arrive from now on are spared."


def ask_cancel(source: DataSource, form: Form) -> Confirmation:
    """Count the jobs to cancel."""
    chosen = _Chosen(source, form)
    found = BulkCancel(source.broker, chosen.filters, chosen.find)
    if not found.jobs:
        text = "No job is left to cancel." if chosen.left_out else "None of these jobs is unfinished."
        return chosen.ask(text, Matches([]), "")
    warning = f"{_CANCEL_WARNING} {source.describe_namespaces(found.queues)}".strip()
    others = impact.as_sentence("cancel", found.count_others())
    return chosen.ask(f"Cancel {found.describe()}?", Matches(found.jobs, found.gap), warning, others)


def cancel(source: DataSource, form: Form) -> int:
    """Cancel the jobs that were counted."""
    chosen = _Chosen(source, form)
    found = BulkCancel(source.broker, chosen.filters, chosen.find)
    answers = found.carry_out()
    count = answers["cancelled"] + answers["requested"]
    raise_if_gap(found.gap, count)
    return count


def ask_start(source: DataSource, form: Form) -> Confirmation:
    """Count the jobs to start."""
    chosen = _Chosen(source, form)
    found = chosen.find(_DELAYED)
    if not found.jobs:
        return chosen.ask(
            "No job is left to start." if chosen.left_out else "None of these jobs is delayed.", found, ""
        )
    warning = source.describe_namespaces({job.queue for job in found.jobs})
    if not source.broker.capabilities.counts_held:
        warning = "RabbitMQ can start a job early only if it has keys or is in a flow. The others stay delayed."
    count = len(found.jobs)
    return chosen.ask(f"Start {count:,} delayed {'job' if count == 1 else 'jobs'} now?", found, warning)


def start(source: DataSource, form: Form) -> int:
    """End the delays of the jobs that were counted."""
    chosen = _Chosen(source, form)
    found = chosen.find(_DELAYED)
    retries = start_now(source.broker, found.jobs, chosen.filters)
    retries.raise_if_refused(source.broker)
    raise_if_gap(found.gap, len(retries.changed))
    return len(retries.changed)


def ask_cancel_flow(source: DataSource, form: Form) -> Confirmation:
    """Count the jobs to cancel."""
    flow = source.flow(form.one("id"))
    if flow is None or flow.status == "finished":
        return Confirmation("This flow has finished.", is_possible=False)
    left = {state: count for state, count in flow.counts.items() if state not in _ENDED}
    letters = " Its dead letters stay, but a replay no longer continues the flow." if "dead" in flow.counts else ""
    return Confirmation(
        f"Cancel flow {flow.task or flow.id}?",
        warning=_CANCEL_WARNING,
        hint=f"This cancels every job of flow {flow.id} that is left, including any cleanup: "
        f"{describe_counts(left)}.{letters}",
    )


def cancel_whole_flow(source: DataSource, form: Form) -> int:
    """Cancel the flow, with the jobs that it has added since the question."""
    return int(cancel_flow(source.broker, form.one("id")))
