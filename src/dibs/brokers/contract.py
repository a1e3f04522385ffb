"""The storage edge: what a broker is, as two protocols. `tests/conformance/` is their meaning.

    enqueue                    receive                 settle
       │      ┌──────────────┐          ┌─────────┐
       └─────►│    ready     ├─────────►│ running ├── Done ───────► done (in the ledger, for its `keep`)
       │      └─▲─────────▲──┘          └─┬──┬──┬─┴── Cancelled ──► cancelled (so does a waiting one, by `cancel`)
       │        │ due     └── Released ───┘  │  └── Dead ──► dead ── replay ──► ready, attempt 1
       │      ┌─┴───────┐                    │
       └─────►│ delayed │◄───── RetryIn ─────┘
              └─────────┘

A broker stores and hands out; it decides nothing: backoff, attempts, limits and unknown tasks are decided
above. Everything comes in batches and as values. What brokers differ in stands in `Capabilities`; no code
above this line asks which broker it has.

What is not promised: an order among jobs beyond "roughly first in, first out per priority", and exactly one
run (see "at least once" in the docs).
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Literal, Protocol

import msgspec

from dibs.errors import LedgerUnavailable
from dibs.ledger.job_info import Note
from dibs.ledger.ledger import Ledger
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import Delivery, Message
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Cause, DeadLetter, Outcome

if TYPE_CHECKING:
    from dibs.brokers.gate import Gate
    from dibs.brokers.schedules import Scheduler, ScheduleStore
    from dibs.model.facts import Facts
    from dibs.schedules.members import Member

#: Seconds that `DrainCheck` may block: less than a delivery may wait to be received.
_QUICK_ANSWER = 0.02

#: What can be purged.
PurgeState = Literal["ready", "delayed"]

#: What a broker can say of a job that it is asked to cancel. "cancelled": it waited, and is cancelled. "requested":
#: the request is stored; a worker carries it out, should the job not be over before. "over": it is done, dead or
#: cancelled already. "unknown": there is no such job.
CancelAnswer = Literal["cancelled", "requested", "over", "unknown"]

#: For each call of a unique task that got no job of its own, the id of the job that does its work. None if there is
#: no such call yet. If a broker merges later, its ledger leads from a call's id to that job.
Merged = Mapping[str, str] | None


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """What a broker can do, as values that tests, `dibs doctor` and the docs read."""

    #: What this is, with its version: "SQLite 3.40.1", "RabbitMQ 3.10.8".
    server: str
    #: What is handed over survives the process (and, told apart nowhere, the machine).
    is_durable: bool
    #: Other processes can reach it.
    is_shared: bool
    #: How many levels of the ten priorities are told apart.
    priorities: int
    #: Delays are rounded up to a multiple of this, in seconds.
    delay_step: float
    #: Outcome and removal are one transaction; else a crash between them runs a job again.
    has_atomic_settle: bool
    #: Deliveries arrive in the background, so an empty `receive` does not prove that the queues are empty.
    pushes_deliveries: bool
    #: A second job with the same id is refused with `JobExists`.
    refuses_duplicates: bool
    #: `Delivery.returns` counts the deaths of workers and nothing else.
    counts_deaths: bool
    #: `QueueInfo.running` and `.delayed` are numbers, and purging the delayed works.
    counts_held: bool
    #: `Broker.queues` finds all of them by itself; else they must be named.
    lists_queues: bool
    #: What became of a job can be asked (`Broker.ledger`); else that raises `LedgerUnavailable`.
    has_ledger: bool
    #: `cancel` and the states that the ledger tells are those of this moment; else they follow within moments.
    is_ledger_exact: bool
    #: Largest body in bytes.
    body_bytes: int


class Queue(msgspec.Struct, frozen=True, kw_only=True):
    """How a queue is to be made, should it not exist yet."""

    name: str
    #: "quorum": replicated, for dibs' own jobs. "classic": as strangers declare theirs (durable, no arguments).
    #: "plain-quorum": a quorum queue without dibs' delivery limit, as the official tutorials declare it.
    #: Brokers other than RabbitMQ have one type and ignore it.
    type: Literal["quorum", "plain-quorum", "classic"] = "quorum"


class QueueInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The current counts of a queue. RabbitMQ cannot count `running` and `delayed`, which are None there."""

    name: str
    ready: int
    running: int | None
    delayed: int | None
    dead: int
    #: Consumers that are connected now.
    consumers: int
    #: No job of the queue starts until it is resumed.
    is_paused: bool = False


def attended(queues: Iterable[QueueInfo], workers: Collection[WorkerInfo]) -> list[QueueInfo]:
    """Return them with their workers for consumers, where there are any; else with those that the broker counts.

    RabbitMQ counts several subscriptions of one worker, and none of one that is busy and has given up its own.
    """
    serving = Counter(queue for worker in workers if not worker.is_ending for queue in worker.queues)
    return [msgspec.structs.replace(info, consumers=serving[info.name] or info.consumers) for info in queues]


def are_drained(queues: Iterable[QueueInfo], names: Collection[str]) -> bool:
    """Tell whether nothing is ready in those of these queues that have such a name and are not paused.

    A queue that counts no consumer can't say that it is empty to one who receives from it: after a restart RabbitMQ
    is still bringing it up. From a paused one nobody receives there.
    """
    return not any(info.ready or not info.consumers for info in queues if info.name in names and not info.is_paused)


class DrainCheck:
    """Asks whether queues are drained without blocking the caller, who must keep receiving meanwhile.

    Counting many queues on a distant server takes long, and RabbitMQ deliveries that are not received go back.
    """

    def __init__(self, broker: Broker, names: Collection[str]) -> None:
        self._broker = broker
        self._names = names
        self._thread: threading.Thread | None = None
        self._answer: bool | Exception = False
        self._is_outdated = False

    def reset(self) -> None:
        """Discard the pending answer: a job has ended since the question, and may have enqueued more."""
        self._is_outdated = True

    def poll(self) -> bool:
        """Return True if the broker has answered that the queues are drained. Raises what `Broker.queues` raises."""
        if not self._broker.capabilities.pushes_deliveries:
            return are_drained(self._broker.queues(self._names), self._names)
        if self._thread is None:
            self._is_outdated = False
            self._thread = threading.Thread(target=self._count, name="dibs-drain-check", daemon=True)
            self._thread.start()
        self._thread.join(_QUICK_ANSWER)
        if self._thread.is_alive():
            return False
        self._thread = None
        if isinstance(self._answer, Exception):
            raise self._answer
        return self._answer and not self._is_outdated

    def _count(self) -> None:
        try:
            self._answer = are_drained(self._broker.queues(self._names), self._names)
        except Exception as error:  # noqa: BLE001 -- `poll` raises it
            self._answer = error


def known_queues(broker: Broker, names: Iterable[str]) -> frozenset[str]:
    """Return these names; where there are none and the broker can't list its queues, those that its ledger knows."""
    known = frozenset(names)
    if known or broker.capabilities.lists_queues:
        return known
    try:
        return broker.ledger.queues()
    except LedgerUnavailable:
        return known


class Broker(Protocol):
    """Keeps the queues. May be shared between threads; a forked child gets connections of its own."""

    @property
    def capabilities(self) -> Capabilities:
        """What this broker can do. Connects, should that be needed to know."""
        ...

    @property
    def location(self) -> str:
        """Where it is, for people: absolute path or URL with the password masked."""
        ...

    def declare(self, queues: Sequence[Queue]) -> None:
        """Make these queues, where they don't exist. An existing one is used as it is."""
        ...

    def send(self, messages: Sequence[Message]) -> Merged:
        """Hand messages over: when this returns, all of them are stored for good (P1).

        A message with `due` in the future is delayed until then. Queues that do not exist are made.

        Raises:
            BrokerUnavailable, BrokerBusy, MessageTooLarge, AccessRefused, StoreUnusable: nothing was stored;
                where that is true for a part only, it is `HandoverUncertain`.
            JobExists: an id is taken (where `refuses_duplicates`); nothing was stored.
            HandoverUncertain: names the ids that may or may not be stored.
        """
        ...

    def send_in(self, connection: object, messages: Sequence[Message]) -> Merged:
        """Store messages in the caller's own database transaction, or raise `BadOption` if this broker cannot."""
        ...

    def consume(self, queues: Sequence[str], *, limit: int) -> Consumer:
        """Begin to receive from these queues, which are made where they do not exist.

        Args:
            queues: names; earlier ones have no precedence.
            limit: the most deliveries that the owner will hold at once (its slots).
        """
        ...

    def queues(self, names: Collection[str] = ()) -> list[QueueInfo]:
        """Return all queues that this broker knows of, by name.

        Args:
            names: to be looked for too, where the broker can't find them by itself (`Capabilities.lists_queues`).
        """
        ...

    def dead(
        self, queue: str, selection: Selection = EVERY, *, limit: int, after: str | None = None
    ) -> list[DeadLetter]:
        """Return one page of what `each_dead` yields: at most `limit` letters."""
        ...

    def each_dead(
        self, queue: str, selection: Selection = EVERY, *, after: str | None = None
    ) -> Generator[DeadLetter]:
        """Yield the dead letters of `queue` that are meant, oldest first, and disturb none of them.

        Holds a few of them in memory at a time, however many there are. Close it, or run it to its end: where
        looking takes them out of others' sight (RabbitMQ), they are given back then.

        Args:
            queue: whose dead letters.
            selection: which ones.
            after: begin behind the letter with this job id; at the oldest one, should it not be there any more.

        Raises:
            UnknownQueue: there is no such queue.
            BrokerBusy: somebody else was going through them all the time (RabbitMQ).
        """
        ...

    def dead_causes(self, queue: str, selection: Selection = EVERY) -> Generator[Cause]:
        """Yield the cause of each letter that `each_dead` yields, without reading the messages where possible."""
        ...

    def replay(self, queue: str, selection: Selection = EVERY) -> int:
        """Put the dead letters that are meant back into `queue`: same id, attempt 1. Returns how many.

        A job that dies again meanwhile stays dead. A crash in between leaves each of them ready, dead or, where
        `has_atomic_settle` is not given, both.
        """
        ...

    def drop(self, queue: str, selection: Selection) -> int:
        """Delete the dead letters that are meant, for good. Returns how many."""
        ...

    def purge(self, queue: str, *, state: PurgeState) -> int:
        """Delete all messages of `queue` in that state, never what is running. Returns how many.

        Raises:
            UnknownQueue: there is no such queue.
            UsageError: this broker can't purge that state (see `counts_held`).
        """
        ...

    def pause(self, queue: str) -> None:
        """Have no worker take a job of this queue any more, until `resume`.

        What they have taken goes on: what runs, and while jobs are short some 20 ms of work ahead. On RabbitMQ the
        workers hear of a pause moments after this returns.

        Stored for good: it outlives workers and the broker. A queue that does not exist yet may be paused.
        """
        ...

    def resume(self, queue: str) -> None:
        """End a pause. Does nothing where there is none."""
        ...

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel jobs: those that wait at once; those that run are ended by their worker. Stored for good.

        A cancel that comes too late changes nothing: the first outcome that is recorded counts. A job that is
        handed over later under the same id is not meant.
        """
        ...

    @property
    def ledger(self) -> Ledger:
        """The record of jobs. Connects to nothing before it is asked.

        Raises:
            LedgerUnavailable: this broker keeps none.
        """
        ...

    @property
    def gate(self) -> Gate:
        """The unique and limited jobs, and the numbers of the limits."""
        ...

    @property
    def schedules(self) -> ScheduleStore:
        """The stored schedules."""
        ...

    def check_storage(self) -> None:
        """Raise a `BrokerError` if new jobs cannot be stored now. Stores no job, and waits a few seconds at most.

        Held by `tests/cli/test_storage_check.py`.
        """
        ...

    def examine(self, queues: Sequence[Queue] = (), *, is_deep: bool = False) -> Facts:
        """Look at what this broker stands on, and change nothing. What is wrong stands among the facts.

        Held by `tests/tools/doctor/`.

        Args:
            queues: to be looked at too, where the broker can't find them by itself, each as it is to be made.
            is_deep: look for as long as it takes.

        Raises:
            BrokerError: it can't be reached.
        """
        ...

    def close(self) -> None:
        """Let go of all connections. Safe to call twice."""
        ...


class Consumer(Protocol):
    """One owner's line to its queues. Used by one thread of one process."""

    def declare_limits(self, limits: Mapping[str, int]) -> None:
        """Declare the app's limits for as long as this consumer lives. See `dibs.brokers.gate`.

        A worker calls this before it receives, and only if its app has unique or limited tasks.
        """
        ...

    def schedule(self, member: Member) -> Scheduler:
        """Take part in running the schedules. Close the result before this consumer."""
        ...

    def fileno(self) -> int:
        """A descriptor that is readable when `receive` has something to do. The owner waits on it always."""
        ...

    def timeout(self) -> float | None:
        """Seconds until `receive` should be called though nothing was readable. None: never."""
        ...

    def receive(self, limit: int) -> list[Delivery]:
        """Return at most `limit` deliveries, at once; perhaps none.

        Makes `fileno` unreadable until there is news, so the owner calls again whenever a slot falls free.
        With `limit=0` it only does its housekeeping (a dead worker's jobs go back, say).

        Raises:
            BrokerError: the broker can't be reached in a way that waiting does not mend.
        """
        ...

    def settle(self, outcomes: Sequence[tuple[Delivery, Outcome]]) -> None:
        """Record outcomes, all at once, then let go of the deliveries (P2).

        Returns when they are recorded, or on their way such that a delivery is let go of only behind its record.
        The outcome of one that is lost may be kept, quietly, until it comes back to this consumer; should it go to
        another one, it runs again there and nothing is recorded here.

        The `follow_ups` of a death are enqueued in its transaction, or confirmed before its acknowledgement.

        Raises:
            ReceiptLost: names the deliveries that are not this consumer's any more and can't come back to it, or were
                settled before; the others are settled.
        """
        ...

    def lost(self) -> Sequence[Delivery]:
        """Deliveries in the owner's hands that the broker has taken back meanwhile: others may have them by now.

        Nearly always empty. One that comes back to this very consumer is held again and no longer among them.
        `fileno` becomes readable when this changes.
        """
        ...

    def cancelled(self) -> Sequence[Delivery]:
        """Deliveries in the owner's hands that somebody has asked to be cancelled. The owner settles them so.

        Nearly always empty. May name what was only just received. `fileno` becomes readable when this changes.
        """
        ...

    def note(self, notes: Sequence[tuple[Delivery, Note]]) -> None:
        """Have the ledger show how far running jobs are. The last word counts; what is lost or late is left out.

        The owner calls this a few times a second at the most, for all of its jobs together.

        Raises:
            BrokerError: it was not stored. Nothing hangs on it.
        """
        ...

    def show(self, snapshot: WorkerInfo) -> None:
        """Have others see how this worker is. The owner calls it about once a second, while something changes."""
        ...

    def keep_open(self) -> Sequence[int]:
        """Descriptors that every executor holds open while it lives.

        While one is open, nobody takes this consumer's deliveries: a leftover of a run may still be at work.
        Empty where the broker has no such means.
        """
        ...

    def close(self, timeout: Callable[[], float] | None = None) -> None:
        """Give back what is still held, at no cost to it, and let go. Safe to call twice.

        Args:
            timeout: is asked now and again for how many more seconds outcomes may be on their way; what is not
                recorded by then runs again. None: for as long as handing over may take.
        """
        ...
