"""The status snapshot: a broker's queues and workers, for `dibs status`, `dibs top`, the dashboard and the doctor.

A missing ledger, a standby, a RabbitMQ alarm and a user that only reads are not errors here. The queues are still
counted, and the snapshot says what is unknown, and why. Any other `BrokerError` is raised.
"""

import time
from collections.abc import Callable, Collection, Iterable

import msgspec

from dibs.brokers.contract import Broker, QueueInfo, attended, known_queues
from dibs.brokers.faults import WorkersUnknown
from dibs.client.state import App, state_of, view_of
from dibs.errors import AccessRefused, BrokerBusy, LedgerUnavailable
from dibs.ledger import slots
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import now_ms
lazy from dibs.ledger.ledger import Ledger


class LedgerUnread(Exception):
    """Reading the ledger has timed out after `read` of `total` records."""

    def __init__(self, read: int, total: int) -> None:
        super().__init__(f"Only {read:,} of the ledger's {total:,} records are read so far.")
        self.read = read
        self.total = total


class PingResult(msgspec.Struct, frozen=True, kw_only=True):
    """The live workers, or the reason why they are unknown."""

    workers: list[WorkerInfo] = []
    #: Why the workers are unknown. None: `workers` is complete.
    no_workers: str | None = None
    #: Why the ledger is unavailable. None: it is available.
    no_ledger: str | None = None

    @property
    def known_workers(self) -> list[WorkerInfo] | None:
        """The workers, or None if they are unknown."""
        return self.workers if self.no_workers is None else None


class StatusSnapshot(PingResult, frozen=True, kw_only=True):
    """The queues and workers at one moment."""

    #: In ms since 1970.
    at: int
    location: str
    #: Sorted by name. Use `running` for the number of running jobs.
    queues: list[QueueInfo]

    @property
    def dead(self) -> int:
        """The number of dead letters in all queues."""
        return sum(queue.dead for queue in self.queues)

    def can_ask_workers(self, broker: Broker) -> bool:
        """Tell whether the gate and the flows can answer. On RabbitMQ, an alarm or a reader's login prevents it."""
        return broker.capabilities.is_ledger_exact or self.no_workers is None or self.no_ledger is not None

    def running(self, queue: QueueInfo) -> int | None:
        """Return the number of a queue's running jobs, or None if it is unknown.

        If the broker cannot count them, the workers' reports are used. They list at most 100 jobs per executor.
        """
        if queue.running is not None or self.no_workers is not None:
            return queue.running
        return sum(slots.busy_with(worker, queue.name) for worker in self.workers)

    def running_in_slots(self) -> dict[str, int | None]:
        """Return the running jobs by queue, for a screen that also shows the workers' reports.

        The broker's count is newer than those, and includes prefetched jobs. It is used only if they are incomplete.
        """
        reported = {
            queue.name: sum(slots.busy_with(worker, queue.name) for worker in self.workers) for queue in self.queues
        }
        if self.workers and sum(reported.values()) == sum(map(slots.busy, self.workers)):
            return dict(reported)
        return {queue.name: self.running(queue) for queue in self.queues}


def gather_app_status(
    app: App, names: Iterable[str] = (), *, read_ledger: Callable[[], None] | None = None
) -> StatusSnapshot:
    """Call `gather_status` for an app's queues and these. A default file that does not exist yet counts as empty."""
    if state_of(app).connection.is_default_missing():
        return StatusSnapshot(at=now_ms(), location=view_of(app).location, queues=[])
    queues = {queue.name for queue in app.declared()}.union(names)
    return gather_status(view_of(app), queues, read_ledger=read_ledger)


def gather_status(
    broker: Broker,
    names: Collection[str],
    *,
    ping: PingResult | None = None,
    read_ledger: Callable[[], None] | None = None,
    discovers_queues: bool = True,
) -> StatusSnapshot:
    """Ask for the workers once, then count the queues once.

    Args:
        broker: the broker to query.
        names: the queues to look for. A broker that can list its queues reports all of them.
        ping: the result of `ping_workers`, if the caller has it. The workers are then not asked again.
        read_ledger: the caller's own queries, which are skipped without a ledger. They may take minutes, so they run
            before the queues are counted. A `LedgerUnavailable` from them becomes `no_ledger`.
        discovers_queues: also look for the workers' queues, and in the ledger as `known_queues` does.
    """
    if ping is None:
        ping = ping_workers(broker)
    workers, no_ledger = ping.workers, ping.no_ledger
    if read_ledger is not None and no_ledger is None:
        try:
            read_ledger()
        except LedgerUnavailable as error:
            no_ledger = str(error)
    if discovers_queues:
        names = known_queues(broker, names).union(*(worker.queues for worker in workers))
    queues = attended(broker.queues(names), workers)
    return StatusSnapshot(
        at=now_ms(),
        location=broker.location,
        queues=queues,
        workers=workers,
        no_workers=ping.no_workers,
        no_ledger=no_ledger,
    )


def ping_workers(broker: Broker) -> PingResult:
    """Ask for the live workers."""
    try:
        return PingResult(workers=broker.ledger.workers())
    except LedgerUnavailable as error:
        return PingResult(no_workers=str(error), no_ledger=str(error))
    except (AccessRefused, BrokerBusy, WorkersUnknown) as error:  # on RabbitMQ, only this query must publish
        return PingResult(no_workers=str(error))


def refresh_within(ledger: Ledger, timeout: float) -> None:
    """Read the ledger to its end, or raise `LedgerUnread`. On RabbitMQ, the first read can take minutes."""
    deadline = time.monotonic() + timeout

    def check(read: int, total: int) -> None:
        if read < total and time.monotonic() > deadline:
            raise LedgerUnread(read, total)

    try:
        ledger.on_progress = check
        ledger.refresh()
    finally:
        ledger.on_progress = None
