"""What a broker's ledger can be asked, as a protocol. `tests/conformance/test_ledger.py` is its meaning."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Protocol

from dibs.ledger.job_info import Backlog, Ending, JobInfo, JobSelection, Page
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import Failure, Minute, PastRuns

if TYPE_CHECKING:
    from concurrent.futures import Future  # which imports logging: `import dibs` is to cost little


class Ledger(Protocol):
    """The record of jobs. May be shared between threads."""

    #: Is called now and then while a question first takes in what was recorded (RabbitMQ), with how many records were
    #: read and how many there are to read.
    on_progress: Callable[[int, int], None] | None

    @property
    def missed(self) -> int:
        """How many entries went before they were taken in here (RabbitMQ): what they said is missing."""
        ...

    def refresh(self) -> None:
        """Take in what has been recorded until now, where that takes time (RabbitMQ); the questions below do so too.

        Raises:
            LedgerUnavailable: it can't be read.
        """
        ...

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return all that is known of a job; None: nobody knows it, or it is over and forgotten."""
        ...

    def find(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """Return the known jobs among these, in one read: as `job` does if they have ended, else as in a list."""
        ...

    def jobs(self, selection: JobSelection, *, limit: int, after: str | None = None) -> Page:
        """Return a page of the jobs that are meant, newest first. Takes a bounded time however many there are.

        Args:
            selection: which ones.
            limit: how many at the most.
            after: `next` of the page before.
        """
        ...

    def queues(self) -> frozenset[str]:
        """Return the names of the queues that it has heard of."""
        ...

    def tasks(self) -> frozenset[str]:
        """Return the names of the tasks that have recorded jobs."""
        ...

    def ready_since(self, queues: Collection[str]) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready. Queues without one are left out.

        Takes a bounded time. Held by `tests/conformance/test_ready_since.py`.
        """
        ...

    def backlog(self) -> Backlog:
        """Return how many jobs are ready or delayed, by queue and task. Takes some seconds at the most.

        Workers are not asked, so on RabbitMQ those that run are among them.
        """
        ...

    def watch(self, id: str, *, is_ours: bool) -> Future[Ending | None]:  # noqa: A002
        """Return a future of how the job ends. Whoever waits is woken; a thousand futures cost one subscription.

        Its result is None where nobody knows the job. Cancel it to wait no more.

        Args:
            id: the job's.
            is_ours: it was handed over by this process, through this broker.
        """
        ...

    def workers(self) -> list[WorkerInfo]:
        """Return what each worker that is alive last said of itself, by name.

        Raises:
            BrokerBusy: they can't be asked during an alarm (RabbitMQ). All else can be.
        """
        ...

    def endings(self, ids: Collection[str]) -> dict[str, Ending]:
        """Return how those of these jobs ended that are over. Waits for nothing."""
        ...

    def minutes(self, since: int) -> list[Minute]:
        """Return what was recorded by minute and queue, from the minute on that `since` is in, oldest first.

        Costs by the minutes and queues, not by the jobs. Goes back for some hours at the most.
        """
        ...

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended at `since` or later. Takes a bounded time.

        Args:
            since: in ms since 1970.
            limit: so many that failed at the most, and so many others: the latest. Where not all that are done are
                told, those that failed before are told all the same.
        """
        ...

    def failures(self, *, limit: int) -> list[Failure]:
        """Return how those jobs failed last that are dead or not over yet, the latest first. Takes a bounded time."""
        ...
