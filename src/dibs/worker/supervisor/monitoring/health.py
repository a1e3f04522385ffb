"""A worker's liveness, readiness and metrics, for the threads that serve them."""

import logging
import threading
import time
from contextlib import suppress

from msgspec.structs import replace

from dibs.brokers import connect
from dibs.brokers.contract import Broker, QueueInfo
from dibs.brokers.gate import GateReport
from dibs.errors import BrokerError
from dibs.metrics.exposition import Family, Sample, render
from dibs.metrics.families import QueueAges, of_queues, of_workers
from dibs.metrics.limits import of_limits
from dibs.metrics.schedules import measure_schedules
from dibs.metrics.tally import OutcomeCounters
from dibs.model.message import now_ms
from dibs.model.url import Address
from dibs.process.cache import Cached
from dibs.worker.frames import Ready
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from dibs.worker.supervisor.shutdown import Shutdown

log = logging.getLogger("dibs.worker")

#: Seconds without a turn after which the supervisor's loop counts as stuck. A broker may block it for several.
STUCK_AFTER = 15.0
#: Seconds for which the broker's counts are cached.
_FRESH = 5.0
#: Seconds for which a failed storage check is cached.
_FRESH_FAILURE = 1.0
#: Seconds that counting may wait for the broker.
_TIMEOUT = 3.0
_FAILING = "the broker keeps failing; the worker's log has the cause"


class Health:
    """Written by the supervisor's thread, which never blocks here, and read by the HTTP server's threads."""

    def __init__(self, client: BrokerClient, snapshots: SnapshotPublisher, shutdown: Shutdown) -> None:
        self._client = client
        self._snapshots = snapshots
        self._shutdown = shutdown
        self._turned = time.monotonic()
        self._ages = QueueAges(now_ms())
        self._depths: QueueCounts | None = None
        self._storage = StorageCheck(client)
        #: Whether an executor has imported the app and accepts jobs.
        self.has_executor = False

    def on_connect(self, address: Address, ready: Ready) -> None:
        """Set up the queue counts and the outcome counters for the app that has just connected."""
        self._depths = QueueCounts(address, ready, self._client.queues)
        self._client.tally = OutcomeCounters(ready.tasks)

    def turn(self) -> None:
        """Record a turn of the supervisor's loop."""
        self._turned = time.monotonic()

    @property
    def timeout(self) -> float:
        """How long the loop may wait for events, so that an idle loop is not mistaken for a stuck one."""
        return STUCK_AFTER / 3

    @property
    def is_responsive(self) -> bool:
        """Whether the supervisor's loop is responsive."""
        return time.monotonic() - self._turned < STUCK_AFTER

    @property
    def is_ready(self) -> bool:
        """Whether the worker takes jobs: it has an executor and a connection, and is not shutting down."""
        if not self.is_responsive or self._depths is None or not self._client.is_consuming or self._shutdown.is_begun:
            return False
        return self.has_executor and self._client.faults.lasting() is None

    def why_unhealthy(self) -> str | None:
        """Return why the worker should be restarted, for a client without authentication; None if it should not."""
        if not self.is_responsive:
            return "the supervisor is not responding"
        fault = self._client.faults.lasting()
        return _FAILING if fault is not None and fault.calls_for_restart else None

    def why_not_ready(self) -> str | None:
        """Return why the worker is not ready, for a client without authentication; None if it is ready."""
        if self._client.faults.lasting() is not None or self._client.pause.is_on:
            return _FAILING
        if not self.has_executor and not self._shutdown.is_begun:
            return "no executor is ready"
        if not self.is_ready:
            return "not connected, or shutting down"
        return None if self._storage.passes() else "the broker cannot store jobs; the worker's log has the cause"

    def page(self) -> str:
        """Return all metrics in the Prometheus text format."""
        is_ready = self.is_ready
        families = [
            Family(
                "dibs_worker_ready",
                "gauge",
                "1 while the worker is connected and takes jobs.",
                [Sample({}, int(is_ready))],
            )
        ]
        if (snapshot := self._snapshots.last) is not None:
            families += of_workers([snapshot], is_own=True)
        if (tally := self._client.tally) is not None:
            families += tally.families()
        if self._depths is not None:
            # RabbitMQ does not count a busy worker that has cancelled its consumer, but this worker exists.
            queues = [replace(info, consumers=max(info.consumers, int(is_ready))) for info in self._depths.ask()]
            gate, schedules = self._depths.features()
            # Unique and limited jobs do not start in order, so the last job says nothing about the others.
            gated = {*gate.blocked, *gate.ready_since} if gate else set()
            estimates = {} if tally is None else tally.last_ready_since()
            since = {queue: at for queue, at in estimates.items() if queue not in gated} | self._depths.ready_since
            families += of_queues(queues, self._ages.measure(queues, since, self._depths.counted, gate))
            families += [*of_limits(gate, self._client.queues), *schedules]
        return render(families)

    def close(self) -> None:
        """Close the broker connection that is used for counting."""
        if self._depths is not None:
            self._depths.close()


class StorageCheck:
    """Whether the broker can store a job. The answer is at most some seconds old, and each change is logged."""

    def __init__(self, client: BrokerClient) -> None:
        self._client = client
        self._lock = threading.Lock()
        self._asked = -_FRESH
        self._has_passed = True

    def passes(self) -> bool:
        """Return False if the broker refuses, or if another thread's check hangs."""
        if not self._lock.acquire(timeout=_TIMEOUT):
            return False
        try:
            if time.monotonic() - self._asked >= (_FRESH if self._has_passed else _FRESH_FAILURE):
                self._has_passed = self._ask()
                self._asked = time.monotonic()
            return self._has_passed
        finally:
            self._lock.release()

    def _ask(self) -> bool:
        try:
            self._client.check_storage()
        except BrokerError as error:
            if self._has_passed:
                log.error("not ready: the broker cannot store jobs: %s", error)
            return False
        if not self._has_passed:
            log.info("ready: the broker stores jobs again")
        return True


class QueueCounts:
    """The broker's counts for a worker's queues. Uses a separate connection, because the worker's own is busy."""

    def __init__(self, address: Address, ready: Ready, queues: tuple[str, ...]) -> None:
        self._address = address
        self._ready = ready
        self._queues = queues
        self._lock = threading.Lock()
        self._broker: Broker | None = None
        self._asked = -_FRESH
        self._infos: list[QueueInfo] = []
        self._features = Cached(self._read_features)
        #: The time of the last count, and `Ledger.ready_since` at that time.
        self.counted = 0
        self.ready_since: dict[str, int] = {}

    def ask(self) -> list[QueueInfo]:
        """Return the counts, at most a few seconds old.

        Empty if the broker fails, or another thread's count hangs.
        """
        if self._lock.acquire(timeout=_TIMEOUT):
            try:
                if time.monotonic() - self._asked >= _FRESH:
                    self._infos = self._count()
                    self._asked = time.monotonic()
                return self._infos
            finally:
                self._lock.release()
        return []

    def features(self) -> tuple[GateReport | None, list[Family]]:
        """Return the gate's report and the metrics of schedules, as far as the broker answers. Call `ask` first."""
        with suppress(BrokerError):
            return self._features.get()
        return None, []

    def _read_features(self) -> tuple[GateReport | None, list[Family]]:
        gate, schedules = None, []
        if self._broker is not None and self._infos:
            with suppress(BrokerError):
                gate = self._broker.gate.report()
            with suppress(BrokerError):
                schedules = measure_schedules(self._broker) if self._ready.schedules else []
        return gate, schedules

    def _count(self) -> list[QueueInfo]:
        ready = self._ready
        try:
            if self._broker is None:
                self._broker = connect(
                    self._address,
                    namespace=ready.namespace,
                    handover_timeout=_TIMEOUT,
                    may_declare=False,
                    may_create=False,
                )
                self._broker.declare(ready.queues)
            if self._broker.capabilities.is_ledger_exact:  # otherwise each worker would have to index every job
                self.ready_since = self._broker.ledger.ready_since(self._queues)
            self.counted = now_ms()
            return self._broker.queues(self._queues, only=True)
        except BrokerError:
            return []  # the worker itself logs the broker's errors

    def close(self) -> None:
        """Close the broker connection."""
        if self._broker is not None:
            self._broker.close()
