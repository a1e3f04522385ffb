"""Gathers the data for all checks once. This changes nothing, and takes at most a few seconds."""

import time
from collections.abc import Collection, Sequence
from typing import cast

import msgspec

from dibs.brokers.contract import Broker, Queue, QueueInfo, UnattendedJob
from dibs.brokers.flows.contract import FlowSummary
from dibs.brokers.gate import GateReport
from dibs.client.gating import Gating
from dibs.errors import AccessRefused, BrokerBusy, BrokerError
from dibs.functions.annotations import BadAnnotation
from dibs.ledger.job_info import ENDED, Backlog, JobInfo, JobSelection, Status
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import Minute
from dibs.model.diagnostics import Diagnostics
from dibs.model.headers import FLOW
from dibs.model.names import family_of, is_family
from dibs.model.pauses import PausedTask
from dibs.operations.reports.status import LedgerUnread, PingResult, gather_status, ping_workers, refresh_within
from dibs.operations.schedule_report import describe
from dibs.schedules.info import ScheduleInfo
from dibs.schedules.records import Definition, Record
from dibs.text.commands import command
from dibs.tools.doctor.overdue import MissingJobs, find_overdue, waits_since
from dibs.worker.other_apps import OtherApp
lazy from dibs.brokers.rabbitmq.broker import RabbitBroker

#: The most jobs of each kind that are read, newest first.
MOST_JOBS = 1000
#: The most seconds for reading the ledger.
_LONGEST_REFRESH = 3.0
#: Seconds before a job that seems stuck is checked again. Workers report once a second.
_PAUSE = 1.1
#: A job is stuck if it has waited this many ms while a worker could run it, and still waits after the pause.
_STUCK_AFTER = 60_000
#: How far back dead letters are counted, in ms.
_RECENT = 2 * 3600 * 1000

_WAITING: frozenset[Status] = frozenset({"ready", "delayed"})
_RUNNING: frozenset[Status] = frozenset({"running"})


class DoctorSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The data for the checks. A field is empty if it could not be queried."""

    diagnostics: Diagnostics
    #: In ms since 1970.
    now: int
    #: The version of dibs in this process.
    version: str
    #: The app and the URL as the user gave them; suggested commands repeat them.
    app: str | None = None
    url: str | None = None
    #: The app's tasks, or None if no app was named.
    tasks: frozenset[str] | None = None
    #: The parameters of those tasks whose annotation does not work.
    bad_annotations: Sequence[BadAnnotation] = ()
    #: The ids of this process's keys for secrets. None if it has none, and the app needs none.
    secret_keys: Sequence[str] | None = None
    #: The other apps that importing the app has created.
    other_apps: Sequence[OtherApp] = ()
    #: The queues and families that the app or the user names.
    named: frozenset[str] = frozenset()
    #: Whether the app declares its queues.
    may_declare: bool = True
    #: The app's unique, limited and fair tasks, or None if no app was named.
    gating: Gating | None = None
    #: The schedules that the app declares.
    declared: Sequence[Definition] = ()
    queues: list[QueueInfo] = []
    workers: list[WorkerInfo] = []
    pauses: list[PausedTask] = []
    gate: GateReport = GateReport(limits=[])
    flows: FlowSummary = FlowSummary()
    schedules: list[ScheduleInfo] = []
    #: The number of waiting jobs, by queue and task.
    backlog: Backlog = Backlog({})
    #: Jobs that are ready or delayed, the newest first.
    waiting: list[JobInfo] = []
    #: Jobs that wait though a worker could run them, the oldest of each queue.
    stuck: list[JobInfo] = []
    #: Running jobs whose worker is silent.
    unattended: list[UnattendedJob] = []
    #: Jobs that have been ready for a long time and are in no queue.
    overdue: list[MissingJobs] = []
    #: The dead letters of the last two hours.
    dead: list[JobInfo] = []
    #: The statistics of the last two hours. They also count the deaths whose letters were replayed or dropped.
    minutes: list[Minute] = []
    #: Jobs that were started in the last two hours.
    started: list[JobInfo] = []
    #: Why the broker refused the job of the storage check.
    refusal: str | None = None
    #: The broker's error for each query that failed.
    troubles: list[str] = []
    #: If reading the ledger timed out: the number of records read, and their total.
    unread: tuple[int, int] | None = None

    def may_be_gated(self, job: JobInfo) -> bool:
        """Tell whether a job may wait for a key, a limit or its turn, or on RabbitMQ behind members of flows."""
        if self.diagnostics.rabbitmq is not None and FLOW in job.tags:
            return True
        if self.gate.unread or job.task in self.gate.fair_tasks:
            return True
        return any(job.task in limit.tasks for limit in self.gate.limits)

    def command(self, name: str, /, *arguments: object, **options: object) -> str:
        """Return a command of dibs for the broker that was examined."""
        return command(name, *arguments, **options, app=self.app, url=self.url)

    def worker_command(self, queue: str | None = None, *, url: str | None = None) -> str:
        """Return the command that starts a worker of the app."""
        return command("worker", self.app or "module:app", q=queue, url=url or self.url)


def gather(
    broker: Broker,
    queues: Sequence[Queue],
    *,
    tasks: Collection[str] | None,
    version: str,
    app: str | None = None,
    url: str | None = None,
    may_declare: bool = True,
    gating: Gating | None = None,
    schedules: Sequence[Definition] = (),
    is_deep: bool = False,
) -> DoctorSnapshot:
    """Query the broker for everything that the checks need.

    Args:
        broker: a broker that may neither create nor declare anything.
        queues: the queues that the app or the user names.
        tasks: the app's tasks, or None if no app was named.
        version: the version of dibs in this process.
        app, url: as the user gave them, if at all.
        may_declare: whether the app declares its queues.
        gating: the app's unique, limited and fair tasks.
        schedules: the schedules that the app declares.
        is_deep: also run the slow checks, however long they take.

    Raises:
        BrokerError: the broker is unreachable.
    """
    named = frozenset(queue.name for queue in queues)
    queues = [queue for queue in queues if not is_family(queue.name)]
    diagnostics = broker.examine(queues, is_deep=is_deep)
    snapshot = DoctorSnapshot(
        diagnostics=diagnostics,
        now=time.time_ns() // 1_000_000,
        version=version,
        app=app,
        url=url,
        tasks=None if tasks is None else frozenset(tasks),
        named=named,
        may_declare=may_declare,
        gating=gating,
        declared=schedules,
    )
    counts = (_ask_workers, _ask_queues, _ask_unattended, _ask_pauses, _ask_gate, _ask_flows)
    for ask in (*counts, _ask_jobs, _ask_former_queues, _ask_overdue, _ask_schedules, _try_job):
        try:
            snapshot = ask(snapshot, broker, [queue.name for queue in queues])
        except BrokerError as error:
            snapshot = msgspec.structs.replace(snapshot, troubles=[*snapshot.troubles, str(error)])
    return snapshot


def add_management(snapshot: DoctorSnapshot, broker: Broker, url: str | None) -> DoctorSnapshot:
    """Return the snapshot with the diagnostics of RabbitMQ's management API, or the reason why they are missing.

    `url` is the API's address, "off", or None for the standard address. Nothing else in dibs contacts that API.
    """
    diagnostics, server = snapshot.diagnostics, snapshot.diagnostics.rabbitmq
    if server is None:
        return snapshot
    answer = cast("RabbitBroker", broker).ask_management(url, snapshot.named)
    if isinstance(answer, str):
        missing = f"the management API (policies, clock, consumer_timeout): {answer}"
        diagnostics = msgspec.structs.replace(diagnostics, not_asked=[missing, *diagnostics.not_asked])
    else:
        diagnostics = msgspec.structs.replace(
            diagnostics, rabbitmq=msgspec.structs.replace(server, management=answer)
        )
    return msgspec.structs.replace(snapshot, diagnostics=diagnostics)


def _try_job(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    """Store a job and roll it back. The diagnostics about RabbitMQ already include this check."""
    del names
    diagnostics = snapshot.diagnostics
    if diagnostics.rabbitmq is not None or not diagnostics.has_jobs:
        return snapshot
    if (diagnostics.postgres and diagnostics.postgres.is_read_only) or (
        diagnostics.store and diagnostics.store.locked_by
    ):
        return snapshot  # these have their own findings
    try:
        broker.check_storage()
    except BrokerError as error:
        if diagnostics.postgres and diagnostics.postgres.is_reader and isinstance(error, AccessRefused):
            return snapshot
        if diagnostics.store is None or not isinstance(
            error, BrokerBusy
        ):  # a file's writers may only be taking turns
            return msgspec.structs.replace(snapshot, refusal=str(error))
    return snapshot


def _ask_queues(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    if not snapshot.diagnostics.has_queues:
        return snapshot
    # Discovery would read the ledger without a time limit. `_ask_former_queues` adds the queues with waiting jobs.
    status = gather_status(broker, names, ping=PingResult(workers=snapshot.workers), discovers_queues=False)
    return msgspec.structs.replace(snapshot, queues=status.queues)


def _ask_former_queues(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    """Add the queues that only waiting jobs name, and a family's with dead letters. RabbitMQ cannot list them."""
    of_families = {job.queue for job in snapshot.dead if family_of(job.queue, snapshot.named)}
    others = of_families.union(queue for queue, _ in snapshot.backlog.counts) - {
        queue.name for queue in snapshot.queues
    }
    return _ask_queues(snapshot, broker, [*names, *others]) if others else snapshot


def _ask_workers(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    if not snapshot.diagnostics.has_workers:
        return snapshot
    try:
        ping = ping_workers(broker)
    except BrokerError as error:  # any error is a finding here
        ping = PingResult(no_workers=str(error))
    if ping.no_workers is None:
        return msgspec.structs.replace(snapshot, workers=ping.workers)
    # Otherwise the checks would conclude that no worker answers.
    diagnostics = msgspec.structs.replace(snapshot.diagnostics, has_workers=False)
    return msgspec.structs.replace(snapshot, diagnostics=diagnostics, troubles=[*snapshot.troubles, ping.no_workers])


def _ask_unattended(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    busy = [queue.name for queue in snapshot.queues if queue.running]
    if not busy or not snapshot.diagnostics.has_workers:
        return snapshot
    return msgspec.structs.replace(snapshot, unattended=broker.unattended_jobs(busy))


def _ask_pauses(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    return (
        msgspec.structs.replace(snapshot, pauses=broker.paused_tasks())
        if snapshot.diagnostics.has_queues
        else snapshot
    )


def _ask_gate(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    return (
        msgspec.structs.replace(snapshot, gate=broker.gate.report()) if snapshot.diagnostics.has_queues else snapshot
    )


def _ask_flows(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    if not snapshot.diagnostics.has_queues:
        return snapshot
    return msgspec.structs.replace(snapshot, flows=broker.flows.summary(is_thorough=True))


def _ask_schedules(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    try:
        records = broker.schedules.read() if snapshot.diagnostics.has_queues else []
    except AccessRefused as error:  # an app without schedules needs no permission for them
        diagnostics = msgspec.structs.replace(
            snapshot.diagnostics, not_asked=[*snapshot.diagnostics.not_asked, f"schedules: {error}"]
        )
        return msgspec.structs.replace(snapshot, diagnostics=diagnostics)
    if (
        snapshot.tasks is None
        and broker.capabilities.lists_queues
        and any("." in queue.name for queue in snapshot.queues)
    ):
        not_asked = [*snapshot.diagnostics.not_asked, "the schedules of apps with a namespace: pass --app for each"]
        snapshot = msgspec.structs.replace(
            snapshot, diagnostics=msgspec.structs.replace(snapshot.diagnostics, not_asked=not_asked)
        )
    has_ledger = snapshot.diagnostics.has_jobs and snapshot.unread is None
    stored = {record.name for record in records}
    records += [Record.new(each, snapshot.now) for each in snapshot.declared if each.name not in stored]
    records.sort(key=lambda record: record.name)
    return msgspec.structs.replace(snapshot, schedules=describe(broker, records, {}, reads_ledger=has_ledger))


def _ask_jobs(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    del names
    if not snapshot.diagnostics.has_jobs:
        return snapshot
    try:
        refresh_within(broker.ledger, _LONGEST_REFRESH)
    except LedgerUnread as error:
        return msgspec.structs.replace(snapshot, unread=(error.read, error.total))
    since = snapshot.now - _RECENT
    dead = _jobs(broker, JobSelection(statuses=frozenset({"dead"}), since=since))
    snapshot = msgspec.structs.replace(
        snapshot,
        backlog=broker.ledger.backlog(),
        dead=[job for job in dead if job.reason != "dependency"],
        minutes=broker.ledger.minutes(since),
        started=_jobs(broker, JobSelection(statuses=ENDED, since=since)),
    )
    if not snapshot.diagnostics.has_workers:
        return snapshot  # without the workers, waiting jobs cannot be told from running ones
    waiting = _jobs(broker, JobSelection(statuses=_WAITING))
    return msgspec.structs.replace(
        snapshot,
        waiting=waiting,
        started=snapshot.started + _jobs(broker, JobSelection(statuses=_RUNNING, since=since)),
        stuck=_find_stuck(snapshot, broker, [job for job in waiting if not snapshot.may_be_gated(job)]),
    )


def _ask_overdue(snapshot: DoctorSnapshot, broker: Broker, names: Sequence[str]) -> DoctorSnapshot:
    """Compare the ledger with the queues, if every place that can hold a job could be counted."""
    server, diagnostics = snapshot.diagnostics.rabbitmq, snapshot.diagnostics
    if (
        server is None
        or not diagnostics.has_jobs
        or snapshot.unread
        or snapshot.troubles
        or snapshot.gate.unread
        or server.alarm
    ):
        return snapshot
    if (
        snapshot.flows.unread or not snapshot.flows.has_reader
    ):  # members are in the ledger, and no queue counts them yet
        return snapshot
    if any(denial.name.startswith(f"{server.prefix}dibs.gate") for denial in server.denials):
        return snapshot
    others = {queue for queue, _ in snapshot.backlog.counts}.difference(names)
    unavailable = set(server.unavailable)
    if uncounted := others.difference(queue.name for queue in snapshot.queues):  # each is deleted or unavailable
        again = broker.examine([Queue(name=name) for name in uncounted]).rabbitmq
        unavailable.update((again or server).unavailable)
    names = [name for name in (*names, *others) if server.prefix + name not in unavailable]
    overdue = find_overdue(broker, names, snapshot.now)
    empty = {each.queue for each in overdue if each.is_queue_empty}  # their workers are not to blame
    stuck = [job for job in snapshot.stuck if job.queue not in empty]
    return msgspec.structs.replace(snapshot, overdue=overdue, stuck=stuck)


def _jobs(broker: Broker, selection: JobSelection) -> list[JobInfo]:
    return broker.ledger.jobs(selection, limit=MOST_JOBS).jobs


def _find_stuck(snapshot: DoctorSnapshot, broker: Broker, waiting: Sequence[JobInfo]) -> list[JobInfo]:
    """Return each queue's oldest job that waits while a worker is idle, if that is still so a moment later."""
    paused = {queue.name for queue in snapshot.queues if queue.is_paused}
    paused_tasks = {pause.task for pause in snapshot.pauses}
    oldest: dict[str, JobInfo] = {}
    for job in waiting:  # newest first, so a queue's last job is its oldest
        is_old = snapshot.now - waits_since(job) > _STUCK_AFTER
        is_paused = job.queue in paused or job.task in paused_tasks
        if job.status == "ready" and is_old and not is_paused and has_idle(snapshot.workers, job.queue):
            oldest[job.queue] = job
    if not oldest:
        return []
    time.sleep(_PAUSE)
    workers = broker.ledger.workers()
    again = [broker.ledger.job(job.id) for job in oldest.values() if has_idle(workers, job.queue)]
    return [job for job in again if job is not None and job.status == "ready"]


def has_idle(workers: Sequence[WorkerInfo], queue: str) -> bool:
    """Tell whether a worker of that queue has a free slot."""
    return any(
        queue in worker.queues
        and not worker.is_ending
        and sum(executor.held for executor in worker.executors) < worker.slots
        for worker in workers
    )
