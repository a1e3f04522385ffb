"""The interface that a database implements for the SQL broker: an `Engine`, and the sessions that it opens.

An engine owns connections, transactions, wake-ups and the liveness of workers. It inherits from
these protocols and implements their abstract members. The other members have defaults, which suit an engine without
a disk. `tests/conformance/` holds the contract.
"""

from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Protocol
lazy from concurrent.futures import Future

from dibs.brokers.contract import Capabilities, Consumer
from dibs.brokers.sql.rows import MAX_BODY_BYTES, NewJobs
from dibs.brokers.tables.connection import Connection
from dibs.errors import BrokerError
from dibs.ledger.job_info import Ending
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import Delivery, now_ms
lazy from dibs.brokers.sql.changes import Changes
lazy from dibs.brokers.sql.job_table import Exchange, JobTable
lazy from dibs.brokers.sql.split_batch import Settled
lazy from dibs.brokers.sql.workers import Receipt, Worker
lazy from dibs.brokers.tables.ledger.queue_stats import Begun
lazy from dibs.model.diagnostics import Diagnostics

#: The default capabilities. An engine replaces the values in which it differs.
CAPABILITIES = Capabilities(
    server="",
    is_shared=True,
    has_atomic_settle=True,
    pushes_deliveries=False,
    counts_deaths=True,
    counts_held=True,
    lists_queues=True,
    has_ledger=True,
    is_ledger_exact=True,
    body_bytes=MAX_BODY_BYTES,
)


class Engine(Protocol):
    """One database. Thread-safe. It connects at first use, and again after `close` or a fork."""

    #: Names the database in messages. It contains no password.
    location: str

    @property
    @abstractmethod
    def capabilities(self) -> Capabilities:
        """The capabilities of a broker on this database."""

    @abstractmethod
    def session(self, *, checks_deadlock: bool = False) -> AbstractContextManager[Session]:
        """Lend a session to the calling thread.

        Args:
            checks_deadlock: raise `BrokerBusy` if the session's holder waits for a lock of the calling thread.
        """

    @abstractmethod
    def snapshot(self) -> AbstractContextManager[Connection]:
        """Lend a connection whose reads all see the same state. Driver errors are raised as `BrokerError`."""

    @abstractmethod
    def send(self, jobs: NewJobs) -> None:
        """Create the jobs' queues, run `Transaction.enqueue`, commit durably and wake workers. See `Broker.send`."""

    @abstractmethod
    def send_in(self, connection: object, jobs: NewJobs) -> None:
        """Store jobs in the caller's own transaction, without a commit. See `Broker.send_in`."""

    @abstractmethod
    def consume(self, queues: Sequence[str], *, prefix: str) -> Consumer:
        """Register a worker, and run an `SqlConsumer` on its `WorkerSession`. The names include the namespace."""

    @abstractmethod
    def watch(self, job_id: str, *, prefix: str) -> Future[Ending | None]:
        """Return a future of the end of a job that has existed, as `merges.outcomes` reports it."""

    @abstractmethod
    def examine(self, *, is_deep: bool) -> Diagnostics:
        """Describe the database for `dibs doctor`. Changes nothing."""

    @abstractmethod
    def close(self) -> None:
        """Close all sessions. Safe to call twice."""

    def query(self, statement: str, parameters: Mapping[str, str | int]) -> list[Any]:
        """Return the rows of one statement that reads little. Concurrent calls may share a round trip."""
        with self.snapshot() as connection:
            return connection.execute(statement, parameters).fetchall()

    def long_snapshot(self) -> AbstractContextManager[Connection]:
        """Do as `snapshot` for a download that must not hold up other calls."""
        return self.snapshot()

    @property
    def skew(self) -> int:
        """The same as `JobTable.skew`, for a reader that needs nothing else of that table's code."""
        return 0

    def now(self) -> int:
        """Return the time by which stored times are compared, in ms since 1970. Opens nothing."""
        return now_ms()

    def is_interrupted(self) -> bool:
        """Tell whether a signal handler or finalizer has interrupted this thread's call. Only `send` works then."""
        return False

    def check_storage(self) -> None:
        return

    def identify(self) -> str:
        """Return a text that identifies the database, however its URL is spelled. Creates nothing."""
        return self.location

    def lock_moves(self) -> AbstractContextManager[object]:
        """Block other moves during the block, or raise `BrokerBusy`. The lock ends with its process."""
        return nullcontext()


class Session(Protocol):
    """One connection, used by one thread at a time."""

    @property
    @abstractmethod
    def connection(self) -> Connection:
        """Use it only inside `read` or `write`."""

    @property
    @abstractmethod
    def jobs(self) -> JobTable:
        """The statements that change jobs in this engine."""

    @abstractmethod
    def read(self) -> AbstractContextManager[object]:
        """Translate the driver's errors into `BrokerError`. Begins no transaction, and may be nested in `write`."""

    @abstractmethod
    def write(self, *, size: int = 0, is_enqueue: bool = False) -> AbstractContextManager[object]:
        """Run a write transaction. Any exception rolls it back. Other writers may run too: see `JobTable.lock`.

        Args:
            size: an estimate of the bytes that it writes.
            is_enqueue: it stores new jobs, which an engine refuses first when space runs out.
        """

    @abstractmethod
    def notify(self, changes: Changes) -> None:
        """Wake the workers and callers that a committed transaction concerns. Never raises."""

    @abstractmethod
    def find_alive(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        """Return these registered workers, except those that are certainly dead."""

    @abstractmethod
    def read_statuses(self, workers: Sequence[Worker]) -> Sequence[WorkerInfo | None]:
        """Return the status that each worker published last, or None if it is missing or of another version."""

    def check(self) -> None:
        """Raise a `BrokerError` if the database was replaced. Writes check this by themselves."""
        return

    def refuse_deadlock(self) -> None:
        """Raise `BrokerBusy` if a write is known to wait for the calling thread."""
        return

    def may_add_queues(self) -> bool:
        """Tell whether this session may write the list of queues. A standby or a monitoring role may not."""
        return True

    def include_unlisted_queues(self) -> None:
        """Make later queries also find the queues that are not listed. Called if the list cannot be written."""
        return

    def deleting[T](self, delete: Callable[[int], T], most: int) -> T:
        """Call `delete` with the number of jobs that it may change: `most`, or fewer while space is short."""
        return delete(most)

    def erase_deleted(self) -> None:
        """Try to remove the traces of deleted jobs from the storage, now or soon. Call it between transactions."""
        return

    def is_uncertain(self, error: BrokerError) -> bool:  # noqa: ARG002
        """Tell whether a write that raised this error may have committed."""
        return False


class WorkerSession(Session, Protocol):
    """A worker's own session. The worker counts as alive while it is open. Its commits need not be durable."""

    #: The worker's id in `dibs_workers`.
    id: int
    is_open: bool

    @abstractmethod
    def fileno(self) -> int:
        """Return a descriptor that is readable when the worker is woken."""

    @abstractmethod
    def timeout(self) -> float:
        """Return the seconds until `maintain` must be called, even without a wake-up."""

    def waiting_briefly(self) -> AbstractContextManager[None]:
        """Let the statements of this block, in a transaction, soon give up a lock that another one holds."""
        return nullcontext()

    @abstractmethod
    def maintain(self) -> bool:
        """Consume the wake-ups, and run `Transaction.recover` for dead workers. True: read the cancel requests."""

    @abstractmethod
    def set_idle(self, *, is_idle: bool) -> None:
        """Ask to be woken for new jobs, or stop asking."""

    @abstractmethod
    def is_idle(self) -> bool:
        """Tell whether the worker has asked to be woken, and has not been woken since."""

    @abstractmethod
    def publish_status(self, status: WorkerInfo) -> None:
        """Make the worker's status available to `read_statuses`."""

    @abstractmethod
    def close(self) -> None:
        """Run `Transaction.leave`, and disconnect. Called once."""

    def sync(self) -> None:
        """Wait until the last commit is on disk. Its transaction must have called `GateTable.make_durable`."""
        return

    def keep_open(self) -> Sequence[int]:
        return ()

    def has_idle_worker(self, queue: str) -> bool:  # noqa: ARG002
        """Tell whether any worker is idle and consumes this queue."""
        return False

    def longest_rest(self, queue: str) -> float:  # noqa: ARG002
        """Return for how many seconds the worker that `has_idle_worker` has found may ignore a wake-up."""
        return 0.0

    def exchange(self, request: Exchange) -> Sequence[Delivery] | None:  # noqa: ARG002
        """The fast path: settle, poll and claim in one transaction, and become idle if room is left.

        It returns None and changes nothing, unless the only work is to claim one queue's ready jobs without keys.
        """
        return None

    def claim(self, write: Callable[[int, bool], Sequence[Delivery]], limit: int) -> Sequence[Delivery]:
        """Call `write` with the number of jobs to claim, and whether a lack of space has reduced it."""
        return write(limit, False)

    def settle(self, write: Callable[[Settled], list[Delivery]], outcomes: Settled) -> list[Delivery]:
        """Call `write` with the outcomes, or with parts while space is short. Both return the lost deliveries."""
        return write(outcomes)

    def free_space(self, *, is_idle: bool) -> bool:  # noqa: ARG002
        """Delete some history if space is short. True: there may be more to delete."""
        return False

    def repair(self, held: Collection[Receipt]) -> None:  # noqa: ARG002
        """Do a bounded amount of the engine's own maintenance. `held` has the receipts of the worker's jobs."""
        return

    def count_depths(self, minutes: Collection[Begun]) -> None:  # noqa: ARG002
        """Count the waiting jobs for the statistics of these minutes, without delaying the worker."""
        return
