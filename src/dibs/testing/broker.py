"""An app's memory broker inside a sandbox. It reports new jobs and waits for results to the sandbox's worker."""

from __future__ import annotations

import copy
import sys
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Protocol

from dibs.brokers.contract import Merged
from dibs.brokers.memory import MemoryBroker, gate
from dibs.brokers.memory.consumer import MemoryConsumer
from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.ledger import MemoryLedger
from dibs.brokers.memory.store import Store, Waiter
from dibs.errors import ResultPending
from dibs.model.message import Delivery, Message, now_ms
from dibs.outcome import Released
from dibs.testing.transactions import WatchedConnections

#: Seconds that a wait for a result gives another thread to start the job.
_TIMEOUT = 5.0


class Observer(Protocol):
    """The part of the sandbox's worker that a broker calls."""

    is_eager: bool
    transactions: WatchedConnections

    def on_send(self, entries: Sequence[Entry]) -> None:
        """Handle an enqueue that created these jobs."""
        ...

    def on_wait(self, broker: SandboxBroker, entry: Entry) -> None:
        """Handle the start of a wait for this job's result."""
        ...


class RecordingStore(Store):
    """A store that reports each new job, including ticks and the jobs of `on_dead`."""

    def __init__(self, record: Callable[[Entry], None]) -> None:
        super().__init__()
        self._record = record

    def add(self, entry: Entry) -> None:
        """Store and report a job."""
        super().add(entry)
        self._record(entry)

    def has_work(self, queues: Collection[str]) -> bool:
        """Tell whether a consumer of these queues would receive a job."""
        with self.open():
            active = set(queues) - self.paused
            return self.next_ready(active) is not None or any(gate.startable(self, active))

    def deadlines(self) -> list[int]:
        """Return the next times at which a job becomes due, or expires while it waits for a key."""
        with self.open():
            dues = self.next_dues(self.queues)
            return [time for time in dues + gate.expiries(self, self.queues) if time > now_ms()]


class SandboxBroker(MemoryBroker):
    """See `Broker`."""

    def __init__(self, store: RecordingStore, observer: Observer) -> None:
        super().__init__()
        self._store = self.store = store
        self._ledger = _Ledger(self, observer)
        self._observer = observer
        self._awaited: Entry | None = None

    def send(self, messages: Sequence[Message]) -> Merged:
        """Store messages. In eager mode, run them too."""
        with self.store.open():
            merged = super().send(messages)
            entries = [self.store.entries[message.id] for message in messages if message.id not in (merged or ())]
        self._observer.on_send(entries)
        return merged

    def send_in(self, connection: object, messages: Sequence[Message]) -> None:
        """Store messages once the connection's transaction has committed."""
        self._check(messages)
        send = super().send
        self._observer.transactions.on_commit(connection, lambda: send(messages))

    def awaiting(self, entry: Entry | None) -> SandboxBroker:
        """Return a view of this broker whose consumers deliver this job first, and nothing after it."""
        view = copy.copy(self)
        view._awaited = entry
        return view

    def consume(self, queues: Sequence[str], *, limit: int) -> MemoryConsumer:
        """Return a new consumer. See `Broker.consume`."""
        if self._awaited is None:
            return super().consume(queues, limit=limit)
        consumer = _AwaitingConsumer(self.store, queues, self._awaited)
        with self.store.open() as store:
            store.consumers.add(consumer)
        return consumer


class _AwaitingConsumer(MemoryConsumer):
    """Serves a job that waits for another. If it ran the backlog, each job that waits would deepen the stack."""

    def __init__(self, store: Store, queues: Sequence[str], awaited: Entry) -> None:
        super().__init__(store, queues)
        self._awaited = awaited

    def receive(self, limit: int) -> list[Delivery]:
        with self._store.open() as store:
            job = self._awaited
            is_served = job.message.queue in self.queues - store.paused and store.find(job.message.id) is job
            if is_served and job.status == "ready" and job.keys is None:
                return self._hold([job][:limit])
            startable = super().receive(sys.maxsize if self._awaited.status == "ready" else 0)
            startable.sort(key=lambda delivery: delivery is not self._awaited.delivery)
            if others := startable[limit:]:
                self.settle([(delivery, Released()) for delivery in others])
            return startable[:limit]


class _Ledger(MemoryLedger):
    """Ends a wait for a job that nothing will run, so that the test fails instead of hanging."""

    def __init__(self, broker: SandboxBroker, observer: Observer) -> None:
        super().__init__(broker.store)
        self._broker = broker
        self._observer = observer

    def watch(self, id: str, *, is_ours: bool) -> Waiter:  # noqa: A002 -- the word of the API
        with self._store.open() as store:
            entry = store.find(id)
        if entry is None or entry.is_over:
            return super().watch(id, is_ours=is_ours)
        self._observer.on_wait(self._broker, entry)
        if self._observer.is_eager and entry.status == "delayed":
            raise self._pending(entry)
        ending = super().watch(entry.message.id, is_ours=is_ours)
        if ending.done():
            return ending
        bounded: Waiter = Future()
        bounded.add_done_callback(lambda _: ending.cancel())
        threading.Thread(target=self._relay, args=(entry, ending, bounded), name="dibs-wait", daemon=True).start()
        return bounded

    def _relay(self, entry: Entry, ending: Waiter, bounded: Waiter) -> None:
        has_ended = threading.Event()
        ending.add_done_callback(lambda _: has_ended.set())
        with suppress(InvalidStateError):  # the caller has stopped waiting
            while not has_ended.wait(_TIMEOUT):
                if entry.status in {"ready", "delayed"}:
                    bounded.set_exception(self._pending(entry))
            if not ending.cancelled():
                bounded.set_result(ending.result())

    def _pending(self, entry: Entry) -> ResultPending:
        job = entry.info(is_whole=False)
        if job.status == "delayed":
            why = f"It waits for its {'retry' if job.attempt > 1 else 'delay'}. Call the sandbox's advance()."
        elif job.queue in self._store.paused:
            why = f"Queue {job.queue!r} is paused."
        elif self._observer.is_eager:
            why = "It waits for a running job to end."
        else:
            why = "A sandbox has no worker. Call its drain(), or set its eager to True."
        error = f" Its last error:\n{job.error}" if job.error else ""
        return ResultPending(f"Job {job.id} of task {job.task} has not finished. {why}{error}", id=job.id)
