"""The broker of an app that has private tasks. It treats all their jobs as private, also those without the mark.

Every tool reads through `view_of`, so none needs a check of its own. Nothing that is stored changes: a replay or
a move finds the whole job. A new query that returns a job's data, or selects by tag, must be added here.
"""

from collections.abc import Collection, Generator
from contextlib import closing
from typing import Any, cast

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.brokers.flows.contract import Cause, Flows, FlowSummary, Links, Member
from dibs.brokers.gate import Blocker, Gate, GateReport, LimitInfo
from dibs.brokers.schedules import ScheduleStore
from dibs.ledger import privacy
from dibs.ledger.error_report import ErrorReport
from dibs.ledger.flow_info import FlowInfo
from dibs.ledger.job_info import JobCounts, JobInfo, JobSelection, Matches, Page
from dibs.ledger.journal_pages import JournalPage, PageRequest
from dibs.ledger.ledger import Ledger
from dibs.ledger.periods import Window
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import Failure
from dibs.model.keys import PRIVATE
from dibs.model.privacy import PrivateTasks
from dibs.model.selection import EVERY, Selection
from dibs.outcome import DeadLetter
from dibs.schedules.records import Record


def private_view(broker: Broker, private: PrivateTasks) -> Broker:
    """Return the broker as an app with these private tasks sees it."""
    return cast("Broker", _Broker(broker, broker, private))


class _View[T]:
    """Passes on every member that it does not define."""

    _whole: T
    _broker: Broker
    _private: PrivateTasks

    def __init__(self, whole: T, broker: Broker, private: PrivateTasks) -> None:
        vars(self).update(_whole=whole, _broker=broker, _private=private)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._whole, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._whole, name, value)


class _Broker(_View[Broker]):
    """A dead letter keeps its whole message, and only gets the mark. Show its group through `conceal_letters`."""

    @property
    def ledger(self) -> _Ledger:
        return _Ledger(self._whole.ledger, self._whole, self._private)

    @property
    def gate(self) -> _Gate:
        return _Gate(self._whole.gate, self._whole, self._private)

    @property
    def flows(self) -> _Flows:
        return _Flows(self._whole.flows, self._whole, self._private)

    @property
    def schedules(self) -> _Schedules:
        return _Schedules(self._whole.schedules, self._whole, self._private)

    def dead(self, queue: str, selection: Selection = EVERY, **options: Any) -> list[DeadLetter]:
        return list(map(self._mark, self._whole.dead(queue, selection, **options)))

    def each_dead(self, queue: str, selection: Selection = EVERY, **options: Any) -> Generator[DeadLetter]:
        with closing(self._whole.each_dead(queue, selection, **options)) as letters:
            yield from map(self._mark, letters)

    def _mark(self, letter: DeadLetter) -> DeadLetter:
        return replace(letter, message=self._private.mark(letter.message))


class _Ledger(_View[Ledger]):
    def job(self, id: str, **options: Any) -> JobInfo | None:  # noqa: A002 -- the word of the API
        found = self._whole.job(id, **options)
        return None if found is None else privacy.for_handle(found, self._private.names)

    def find(self, ids: Collection[str], **options: Any) -> dict[str, JobInfo]:
        found = self._whole.find(ids, **options)
        return {asked: privacy.for_handle(job, self._private.names) for asked, job in found.items()}

    def jobs(self, selection: JobSelection, **options: Any) -> Page:
        page = self._whole.jobs(self._narrow(selection), **options)
        jobs = [privacy.for_operator(privacy.for_handle(job, self._private.names)) for job in page.jobs]
        return replace(page, jobs=jobs)

    def journal_pages(self, requests: Collection[PageRequest]) -> dict[PageRequest, JournalPage]:
        return {
            request: replace(page, size_bytes=0, entries=[]) if page.task in self._private.names else page
            for request, page in self._whole.journal_pages(requests).items()
        }

    def unfinished(self, selection: JobSelection) -> Matches:
        return self._whole.unfinished(self._narrow(selection))

    def count(self, selection: JobSelection) -> JobCounts:
        return self._whole.count(self._narrow(selection))

    def workers(self) -> list[WorkerInfo]:
        return [privacy.conceal_worker(worker, self._private.names) for worker in self._whole.workers()]

    def errors(self, window: Window, **options: Any) -> ErrorReport:
        report = self._whole.errors(window, **options)
        return replace(report, groups=[privacy.conceal_errors(group, self._private.names) for group in report.groups])

    def failures(self, *, limit: int) -> list[Failure]:
        return [privacy.conceal_failure(each, self._private.names) for each in self._whole.failures(limit=limit)]

    def _narrow(self, selection: JobSelection) -> JobSelection:
        return replace(selection, private_tasks=self._private.names) if selection.tags else selection


class _Gate(_View[Gate]):
    def report(self) -> GateReport:
        report = self._whole.report()
        return replace(report, limits=list(map(self._conceal, report.limits)))

    def paused(self, queues: Collection[str]) -> list[LimitInfo]:
        return list(map(self._conceal, self._whole.paused(queues)))

    def blockers(self, job_id: str) -> list[Blocker]:
        blockers = self._whole.blockers(job_id)
        if all(blocker.label in {"", PRIVATE} for blocker in blockers):
            return blockers
        if not any(job.task in self._private.names for job in self._broker.ledger.find([job_id]).values()):
            return blockers
        return [replace(blocker, label=blocker.label and PRIVATE) for blocker in blockers]

    def resume(self, name: str, key: str | None = None) -> int:
        labels = {key}
        if key == PRIVATE:  # it stands for the labels that `report` has replaced
            limits = [each for each in self._whole.report().limits if (each.kind, each.name) == ("limit", name)]
            labels |= {each.label for limit in limits if self._is_private(limit) for each in limit.busiest}
        return sum(self._whole.resume(name, label) for label in labels)

    def _conceal(self, limit: LimitInfo) -> LimitInfo:
        if not self._is_private(limit):
            return limit
        return replace(limit, busiest=[replace(key, label=key.label and PRIVATE) for key in limit.busiest])

    def _is_private(self, limit: LimitInfo) -> bool:
        """A report does not say whose job has a key. In a shared limit, a label stays until a worker revises it."""
        return bool(limit.tasks) and self._private.names.issuperset(limit.tasks)


class _Flows(_View[Flows]):
    def links(self, job_id: str) -> Links | None:
        links = self._whole.links(job_id)
        return links if links is None or links.cause is None else replace(links, cause=self._conceal(links.cause))

    def whole(self, job_id: str, most: int) -> tuple[FlowInfo, list[Member]] | None:
        if (found := self._whole.whole(job_id, most)) is None:
            return None
        flow, members = found
        return replace(flow, causes=[privacy.for_handle(job, self._private.names) for job in flow.causes]), members

    def summary(self, *, is_thorough: bool = False) -> FlowSummary:
        summary = self._whole.summary(is_thorough=is_thorough)
        return replace(summary, causes=list(map(self._conceal, summary.causes)))

    def _conceal(self, cause: Cause) -> Cause:
        return (
            replace(cause, detail=privacy.only_reason(cause.detail)) if cause.task in self._private.names else cause
        )


class _Schedules(_View[ScheduleStore]):
    def read(self, name: str | None = None) -> list[Record]:
        return list(map(self._conceal, self._whole.read(name)))

    def _conceal(self, record: Record) -> Record:
        template = record.definition.template
        if template.task not in self._private.names:
            return record
        definition = replace(record.definition, template=self._private.mark(template))
        error = record.job_error and privacy.only_reason(record.job_error)
        return replace(record, definition=definition, job_error=error)
