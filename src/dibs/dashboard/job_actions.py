"""Cancels or starts the jobs that the page of jobs shows: the selected ones, or all that match its filter.

The question and its answer may reach different processes. So the answer carries the question's time and count, and
the jobs are found again.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast
from urllib.parse import parse_qsl

from dibs.dashboard.forms import Confirmation, Form
from dibs.dashboard.page import BadQuery, read_query
from dibs.dashboard.pages.jobs import JobsQuery, select
from dibs.dashboard.source import DataSource
from dibs.ledger.job_info import JobInfo, JobSelection, Status
from dibs.model.message import now_ms
from dibs.operations import reach
from dibs.operations.batches import read_batches
from dibs.operations.cancelling import Cancellation
from dibs.operations.finding import JobSearch
from dibs.operations.retrying import start_now
from dibs.operations.search import JobFilters

_DELAYED: frozenset[Status] = frozenset({"delayed"})
_CANCEL_WARNING = "If a job is running, other jobs of its executor may be restarted."


class _Chosen:
    """The jobs that a form meant at the time of its question."""

    def __init__(self, source: DataSource, form: Form) -> None:
        self._ledger = source.ledger
        self._confirmed = form.number("count") if "sure" in form.fields else None
        self._asked = now_ms() if self._confirmed is None else min(form.number("asked"), now_ms())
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

    def find(self, statuses: frozenset[Status]) -> Iterator[JobInfo]:
        """Yield those in these states. Read them all before acting, because too many raise `BadQuery`."""
        found = self._read_selected() if self._query is None else self._search.read_all(statuses)
        meant = (job for job in found if job.status in statuses and self._arrival(job) <= self._asked)
        for count, job in enumerate(meant, 1):
            if self._confirmed is not None and count > self._confirmed:
                raise BadQuery("Nothing was done: more jobs match now than you confirmed. Reload the list.")
            yield job

    def _read_selected(self) -> Iterator[JobInfo]:
        for batch in read_batches(self._ledger, JobSelection(ids=frozenset(self._ids))):
            yield from batch

    def _arrival(self, job: JobInfo) -> int:
        """Return the earliest time at which the job can have matched."""
        if "status" not in self.filters:
            return job.enqueued or 0
        due = job.due if job.status == "ready" else None
        return max(job.enqueued or 0, job.started or 0, due or 0)

    def ask(self, text: str, count: int, warning: str, others: str = "") -> Confirmation:
        """Return the question, with the filter in words."""
        hint = f"{self._describe()} {self._search.note}".strip()
        return Confirmation(text, {"asked": self._asked, "count": count}, warning, hint=hint, others=others)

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
    found = Cancellation(source.broker, chosen.filters, chosen.find)
    if not found.jobs:
        return chosen.ask("None of these jobs is unfinished.", 0, "")._replace(is_possible=False)
    warning = f"{_CANCEL_WARNING} {source.describe_namespaces(found.queues)}".strip()
    others = reach.as_sentence("cancel", found.count_others())
    return chosen.ask(f"Cancel {found.describe()}?", len(found.jobs), warning, others)


def cancel(source: DataSource, form: Form) -> int:
    """Cancel the jobs that were counted."""
    chosen = _Chosen(source, form)
    answers = Cancellation(source.broker, chosen.filters, chosen.find).carry_out()
    return answers["cancelled"] + answers["requested"]


def ask_start(source: DataSource, form: Form) -> Confirmation:
    """Count the jobs to start."""
    chosen = _Chosen(source, form)
    queues = [job.queue for job in chosen.find(_DELAYED)]
    if not queues:
        return chosen.ask("None of these jobs is delayed.", 0, "")._replace(is_possible=False)
    warning = source.describe_namespaces(set(queues))
    if not source.broker.capabilities.counts_held:
        warning = "RabbitMQ can start a job early only if it has keys or is in a flow. The others stay delayed."
    count = len(queues)
    return chosen.ask(f"Start {count:,} delayed {'job' if count == 1 else 'jobs'} now?", count, warning)


def start(source: DataSource, form: Form) -> int:
    """End the delays of the jobs that were counted."""
    chosen = _Chosen(source, form)
    retries = start_now(source.broker, chosen.find(_DELAYED), chosen.filters)
    retries.raise_if_refused(source.broker)
    return len(retries.changed)
