"""One owner's line to its queues in memory."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from dibs.brokers.gate import Turns
from dibs.brokers.memory import gate
from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.schedules import MemoryScheduler
from dibs.brokers.memory.store import Store
from dibs.errors import DibsError, ReceiptLost
from dibs.ledger.job_info import Note
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import Delivery, now_ms
from dibs.outcome import Dead, Outcome
from dibs.schedules.members import Member


class MemoryConsumer:
    """See `Consumer`."""

    def __init__(self, store: Store, queues: Sequence[str]) -> None:
        self.queues = frozenset(queues)
        self.snapshot: WorkerInfo | None = None
        self._store = store
        self._held: dict[int, Entry] = {}
        self._turns = Turns()
        self._received_at = 0
        self._read_end, self._write_end = os.pipe()
        os.set_blocking(self._read_end, False)
        os.set_blocking(self._write_end, False)
        self._pid = os.getpid()
        self._is_closed = False
        #: Held while the pipe is written to or closed: its number may be another file's at once.
        self._lock = threading.RLock()

    def wake(self) -> None:
        """Make `fileno` readable."""
        with self._lock, suppress(BlockingIOError):  # full: it is readable
            if not self._is_closed:
                os.write(self._write_end, b"j")

    def declare_limits(self, limits: Mapping[str, int]) -> None:
        """Declare the app's limits. See `Consumer.declare_limits`."""
        with self._store.open() as store:
            store.declared[self] = dict(limits)
        self._store.wake()

    def schedule(self, member: Member) -> MemoryScheduler:
        """Take part in running the schedules. See `Consumer.schedule`."""
        return MemoryScheduler(self._store, member)

    def fileno(self) -> int:
        """A descriptor that is readable when `receive` has something to do."""
        return self._read_end

    def timeout(self) -> float | None:
        """Seconds until the next delayed message of these queues is due."""
        with self._store.open() as store:
            dues = store.next_dues(self.queues)
            dues += [time for time in gate.expiries(store, self.queues) if time > self._received_at]
        return max(0.0, (min(dues) - now_ms()) / 1000) if dues else None

    def receive(self, limit: int) -> list[Delivery]:
        """Return at most `limit` deliveries, at once. See `Consumer.receive`."""
        if os.getpid() != self._pid:
            raise DibsError("This consumer belongs to the parent process. Call consume() again after a fork.")
        with self._store.open() as store:
            try:
                os.read(self._read_end, 65536)
            except BlockingIOError:
                pass  # called because a slot fell free, not because there was news
            queues, self._received_at = self.queues - store.paused, now_ms()
            plain = iter(lambda: store.next_ready(queues), None)
            return self._turns.take(
                limit,
                lambda room: self._hold(islice(gate.take(store, queues), room)),
                lambda room: self._hold(islice(plain, room)),
            )

    def _hold(self, entries: Iterable[Entry]) -> list[Delivery]:
        deliveries = []
        for entry in entries:
            receipt = next(self._store.numbers)  # shared by all consumers, so that no other consumer's receipt fits
            self._held[receipt] = entry
            deliveries.append(entry.begin(receipt))
            self._store.changed(entry)
        return deliveries

    def settle(self, outcomes: Sequence[tuple[Delivery, Outcome]]) -> None:
        """Record outcomes. See `Consumer.settle`."""
        lost: list[Delivery] = []
        with self._store.open() as store:
            store.count([each for each in outcomes if each[0].receipt in self._held])
            for delivery, outcome in outcomes:
                entry = self._held.pop(delivery.receipt, None)
                if entry is None:
                    lost.append(delivery)
                else:
                    entry.record(outcome, next(store.numbers))
                    store.changed(entry)
                    for message in outcome.follow_ups if isinstance(outcome, Dead) else ():
                        store.add(Entry(message, next(store.numbers)))
        self._store.wake()
        if lost:
            raise ReceiptLost(lost)

    def lost(self) -> Sequence[Delivery]:
        """Return nothing: what is held here nobody takes."""
        return ()

    def cancelled(self) -> Sequence[Delivery]:
        """Return the deliveries held here that are to be cancelled."""
        with self._store.open():
            marked = [entry for entry in self._held.values() if entry.cancel_asked is not None]
            return [entry.delivery for entry in marked if entry.delivery is not None]

    def note(self, notes: Sequence[tuple[Delivery, Note]]) -> None:
        """Have the ledger show what running jobs say of themselves."""
        with self._store.open():
            for delivery, note in notes:
                if entry := self._held.get(delivery.receipt):
                    entry.note(note)

    def show(self, snapshot: WorkerInfo) -> None:
        """Have others see how this worker is."""
        self.snapshot = snapshot

    def keep_open(self) -> Sequence[int]:
        """Return nothing: no other process can take over."""
        return ()

    def close(self, timeout: Callable[[], float] | None = None) -> None:
        """Give back what is still held, and let go."""
        del timeout  # nothing is ever on its way
        if self._is_closed:
            return
        self._is_closed = True
        with self._store.open() as store:
            store.consumers.discard(self)
            store.declared.pop(self, None)
            for entry in self._held.values():
                entry.let_go()
                store.changed(entry)
            self._held.clear()
        self._store.wake()
        with self._lock:
            os.close(self._read_end)
            os.close(self._write_end)
