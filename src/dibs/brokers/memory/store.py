"""All jobs of one process, under one lock, and who waits for them. Forgets what is over once its time is."""

from __future__ import annotations

import heapq
import itertools
import threading
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Protocol
from weakref import WeakValueDictionary

from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.gate_index import GateIndex
from dibs.brokers.memory.heap import Heap
from dibs.brokers.schedules import ending_of
from dibs.errors import UnknownQueue
from dibs.ledger.job_info import Ending
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE
from dibs.ledger.tally import MinuteSums
from dibs.model.headers import SCHEDULE
from dibs.model.message import Delivery, now_ms
from dibs.outcome import Outcome
from dibs.schedules import members
from dibs.schedules.changes import apply
from dibs.schedules.records import Record

Waiter = Future[Ending | None]
#: Minutes that the statistics go back.
_MINUTES = 180


class Member(Protocol):
    """A consumer, as the others see it."""

    queues: frozenset[str]
    #: What it last said of itself.
    snapshot: WorkerInfo | None

    def wake(self) -> None:
        """Have it look again."""
        ...


class Store:
    """What broker, consumers and ledger share. Use it inside `with store.open():`, but for `wake`."""

    def __init__(self) -> None:
        #: Jobs that are not over, and the dead.
        self.entries: dict[str, Entry] = {}
        #: Jobs that are done or cancelled and not forgotten: apart, so that receiving never looks at them.
        self.over: dict[str, Entry] = {}
        #: The job of each merged call, by the call's id.
        self.merges: WeakValueDictionary[str, Entry] = WeakValueDictionary()
        self.gated = GateIndex()
        #: By queue: the other ready jobs by priority, and all delayed jobs by due time.
        self._ready: defaultdict[str, Heap] = defaultdict(Heap)
        self._delayed: defaultdict[str, Heap] = defaultdict(Heap)
        self._heap_of: dict[str, Heap] = {}
        self.queues: set[str] = set()
        self.paused: set[str] = set()
        self.consumers: set[Member] = set()
        #: The limits of each consumer, oldest declaration first, and those set by hand.
        self.declared: dict[Member, dict[str, int]] = {}
        self.overrides: dict[str, int] = {}
        self.schedules: dict[str, Record] = {}
        self.schedulers: dict[object, members.Member] = {}
        self.numbers = itertools.count()
        self.tally = MinuteSums()
        #: Reentrant: a signal handler or finalizer may enqueue at any moment. Loops over jobs therefore use copies.
        self._lock = threading.RLock()
        self._is_open = False
        self._waiters: dict[str, list[Waiter]] = {}
        self._told: list[tuple[Waiter, Ending | None]] = []
        #: When what is over is to be forgotten, the next one first.
        self._ends: list[tuple[int, int, Entry]] = []

    @contextmanager
    def open(self) -> Iterator[Store]:
        """Hold the lock; whoever waits for a job is told of its end behind it."""
        told: list[tuple[Waiter, Ending | None]] = []
        try:
            with self._lock:
                was_open, self._is_open = self._is_open, True
                try:
                    if not was_open:
                        self._tidy()
                    yield self
                finally:
                    if not was_open:
                        told, self._told = self._told, []
                    self._is_open = was_open
        finally:
            for waiter, ending in told:
                if waiter.set_running_or_notify_cancel():
                    waiter.set_result(ending)

    def wake(self) -> None:
        """Wake every consumer."""
        for consumer in tuple(self.consumers):
            consumer.wake()

    def find(self, job_id: str) -> Entry | None:
        """Return the job with this id, or else the job into which the call with this id was merged."""
        if (entry := self._get(job_id)) is not None:
            return entry
        entry = self.merges.get(job_id)
        return entry if entry is not None and self._get(entry.message.id) is entry else None

    def _get(self, job_id: str) -> Entry | None:
        return self.entries.get(job_id) or self.over.get(job_id)

    def every(self) -> Iterator[Entry]:
        """Yield all jobs that are known."""
        return iter([*self.entries.values(), *self.over.values()])

    def select(self, queue: str, status: str) -> list[Entry]:
        """Return the jobs of a queue at that place, in line.

        Raises:
            UnknownQueue: there is no such queue.
        """
        if queue not in self.queues:
            known = ", ".join(sorted(self.queues)) or "none"
            raise UnknownQueue(f"There is no queue {queue!r}; there are: {known}.")
        entries = list(self.entries.values())
        found = [entry for entry in entries if entry.status == status and entry.message.queue == queue]
        return sorted(found, key=lambda entry: entry.seq)

    def next_ready(self, queues: Collection[str]) -> Entry | None:
        """Return the next ready job of these queues that is neither unique nor limited."""
        firsts = [first for queue in queues if (first := self._ready[queue].first())]
        return self.entries[min(firsts)[2]] if firsts else None

    def next_dues(self, queues: Collection[str]) -> list[int]:
        """Return the earliest due time of each of these queues that has delayed jobs."""
        return [first[0] for queue in tuple(queues) if (first := self._delayed[queue].first())]

    def add(self, entry: Entry) -> None:
        """Take a job in."""
        self.queues.add(entry.message.queue)
        self.entries[entry.message.id] = entry
        self._index(entry)

    def _index(self, entry: Entry) -> None:
        message = entry.message
        self._leave_heap(message.id)
        if entry.keys is None or entry.is_over:
            self.gated.discard(message.id)
        else:
            self.gated.add(entry)
        if entry.status == "delayed":
            heap, rank = self._delayed[message.queue], message.due or 0
        elif entry.status == "ready" and entry.keys is None:
            heap, rank = self._ready[message.queue], -message.priority
        else:
            return
        self._heap_of[message.id] = heap
        heap.add((rank, entry.seq, message.id))

    def _leave_heap(self, job_id: str) -> None:
        if heap := self._heap_of.pop(job_id, None):
            heap.discard(job_id)

    def delete(self, entries: Sequence[Entry]) -> int:
        """Forget jobs at once; who waits for them is told so."""
        for entry in entries:
            self._leave_heap(entry.message.id)
            self.gated.discard(entry.message.id)
            del self.entries[entry.message.id]
            self._tell(entry.message.id, Ending(status="forgotten"))
        return len(entries)

    def changed(self, entry: Entry) -> None:
        """Call this after every change to a job's status or message. If it has ended, its waiters are notified."""
        self._index(entry)
        if not entry.is_over:
            return
        name = entry.message.headers.get(SCHEDULE)
        if isinstance(name, str) and (ended := ending_of(name, entry.info(is_whole=False))):
            apply(self.schedules, ended)
        keep = round(entry.message.keep * 1000)
        ending = entry.ending()
        if entry.is_forgettable:
            del self.entries[entry.message.id]
            if keep:
                self.over[entry.message.id] = entry
                heapq.heappush(self._ends, ((entry.ended or now_ms()) + keep, entry.number, entry))
            else:
                ending = Ending(status="forgotten")
        self._tell(entry.message.id, ending)

    def count(self, outcomes: Sequence[tuple[Delivery, Outcome]]) -> None:
        """Add outcomes to the statistics."""
        now = now_ms()
        self.tally.add_all(outcomes, prefix="", now=now)
        self.tally.forget(now - _MINUTES * MINUTE)

    def watch(self, job_id: str) -> Waiter:
        """Return a future that is told how the job ends."""
        waiter: Waiter = Future()
        self._waiters.setdefault(job_id, []).append(waiter)
        waiter.add_done_callback(lambda done: self._leave(job_id, done))
        return waiter

    def _tidy(self) -> None:
        """Let what is due be ready, and forget what was kept for long enough."""
        now = now_ms()
        has_due = False
        for heap in list(self._delayed.values()):
            while (first := heap.first()) and first[0] <= now:
                entry = self.entries[first[2]]
                entry.status, has_due = "ready", True
                self._index(entry)
        if has_due:  # a consumer that checked earlier waits for the next delayed job and would miss these
            self.wake()
        while self._ends and self._ends[0][0] <= now:
            entry = heapq.heappop(self._ends)[2]
            if self.over.get(entry.message.id) is entry:
                del self.over[entry.message.id]

    def _tell(self, job_id: str, ending: Ending | None) -> None:
        self._told += [(waiter, ending) for waiter in self._waiters.pop(job_id, ())]

    def _leave(self, job_id: str, waiter: Waiter) -> None:
        """Forget one who waits no more."""
        if waiter.cancelled():
            with self._lock:
                waiters = self._waiters.get(job_id, [])
                if waiter in waiters:
                    waiters.remove(waiter)
                if not waiters:
                    self._waiters.pop(job_id, None)
