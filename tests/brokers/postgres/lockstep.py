"""Interleaves the claims and settles of several consumers, one move at a time, on a simulated clock.

A claim stops between its choice and its locks, and again before it starts its jobs. A move ends when every call has
returned, has stopped, or waits for a lock on the server.
"""

import random
import threading
import time
from collections import Counter
from concurrent.futures import Future
from dataclasses import dataclass, field
from types import SimpleNamespace

from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.tables.gate_table import PostgresGateTable
from dibs.brokers.sql.gate import choosing, crowding
from dibs.model import message
from tests.support.waiting import TIMEOUT

_BLOCKED = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pg_blocking_pids(pid) <> '{}'"


@dataclass(eq=False)
class Actor:
    """A consumer and its present call."""

    consumer: object
    queue: str
    call: Future | None = None
    #: The method before which its claim has stopped.
    stop: str | None = None
    resumed: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(0))
    #: Its wait for a key ends only when it gets the key. Otherwise it times out at once.
    is_patient: bool = False
    #: Its claim leaves some keys to other workers, because they stayed locked or another queue has the turn.
    is_yielding: bool = False
    is_locking: bool = False
    has_waited: bool = False
    spares: frozenset = frozenset()
    chosen_at: int = 0


class Lockstep:
    def __init__(self, world, threads, monkeypatch):
        #: In ms. It stays ahead of the server's clock, so nothing becomes due by itself.
        self.now = (message.now_ms() // 3_600_000 + 2) * 3_600_000
        self.actors = []
        #: How often claims have met each kind of collision.
        self.seen = Counter()
        self._threads, self._observer = threads, world.connect()
        self._changed = threading.Event()
        self._by_thread, self._newest, self._is_closed = {}, None, False
        monkeypatch.setattr(message, "clock", SimpleNamespace(time_ns=lambda: self.now * 1_000_000))
        monkeypatch.setattr(ServerClock, "observe", lambda *_, **__: None)
        monkeypatch.setattr(crowding, "random", random.Random(0))
        self._wrap(monkeypatch, choosing, "choose", self._choose)
        self._wrap(monkeypatch, PostgresGateTable, "lock_keys", self._lock_keys)
        self._wrap(monkeypatch, PostgresGateTable, "hold", self._hold)

    def begin(self, actor, action):
        self._newest = actor
        actor.call = self._threads.submit(action)
        actor.call.add_done_callback(lambda _: self._changed.set())
        self.wait()

    def resume(self, actor):
        actor.stop = None
        actor.resumed.release()
        self.wait()

    def wait(self):
        """Wait for the end of a move."""
        deadline = time.monotonic() + TIMEOUT
        while moving := [each for each in self.actors if each.call and not (each.stop or each.call.done())]:
            assert time.monotonic() < deadline
            if self._changed.wait(0.003):
                self._changed.clear()
            elif self._are_blocked(moving):
                for actor in moving:
                    actor.has_waited = actor.is_locking
                return

    def close(self):
        self._is_closed = True
        for actor in self.actors:
            actor.resumed.release()
        self._observer.close()

    def _are_blocked(self, actors):
        if any(each.is_locking and not each.is_patient for each in actors):
            return False
        return len(self._observer.execute(_BLOCKED).fetchall()) == len(actors)

    def _wrap(self, monkeypatch, owner, name, wrapper):
        original = getattr(owner, name)

        def wrapped(*arguments, **options):
            actor = self._by_thread.setdefault(threading.current_thread(), self._newest)  # each consumer has one
            return wrapper(actor, original, *arguments, **options)

        monkeypatch.setattr(owner, name, wrapped)

    def _choose(self, actor, choose, *arguments, **options):
        actor.is_yielding, actor.chosen_at = bool(options["avoided"] or options["rivals"]), self.now
        return choose(*arguments, **options)

    def _lock_keys(self, actor, lock_keys, table, connection, offer, *arguments):
        self._stop(actor, connection, "lock_keys")
        patience = offer.patience and (int(TIMEOUT * 1000) if actor.is_patient else 1)
        actor.is_locking, actor.has_waited = True, False
        locked = lock_keys(table, connection, offer._replace(patience=patience), *arguments)
        actor.is_locking, actor.spares = False, frozenset(list(offer.jobs)[offer.wanted :])
        self.seen["lost"] += not locked.seqs >= offer.jobs.keys() - actor.spares
        self.seen["busy"] += bool(locked.busy)
        self.seen["waited"] += actor.has_waited
        return locked

    def _hold(self, actor, hold, table, connection, seqs, *arguments):
        self.seen["spares"] += len(actor.spares.intersection(seqs))
        self._stop(actor, connection, "hold")
        return hold(table, connection, seqs, *arguments)

    def _stop(self, actor, connection, name):
        if not self._is_closed:
            connection.flush()
            actor.stop = name
            self._changed.set()
            assert actor.resumed.acquire(timeout=TIMEOUT)
