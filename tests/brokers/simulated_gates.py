"""The SQL gate and RabbitMQ's waitlist on a simulated clock, behind one interface. Each counts its work."""

import heapq
from itertools import count
from types import SimpleNamespace

from dibs import Dibs, Done
from dibs.brokers.rabbitmq.gate.leader.rate_state import RateLimiter
from dibs.brokers.rabbitmq.gate.leader.wait_queues import WaitEntry, WaitQueue
from dibs.brokers.rabbitmq.gate.leader.waitlist import Waitlist
from dibs.brokers.sql.gate.key_use import KeyUse
from dibs.brokers.sql.transitions import Transaction
from dibs.model import message
from dibs.model.keys import read_keys

BEGIN = 1_800_000_000_000


def call(tenant=0, size=1, region=0): ...


class SimulatedGate:
    def __init__(self, monkeypatch, owner, counted):
        self.now, self.work = BEGIN, 0
        monkeypatch.setattr(message, "clock", SimpleNamespace(time_ns=lambda: self.now * 1_000_000))
        original = getattr(owner, counted)

        def counting(*args):
            self.work += 1
            return original(*args)

        monkeypatch.setattr(owner, counted, counting)
        self.app = Dibs("memory://")
        self._ends = []

    def task(self, name, *limits, **options):
        return self.app.task(name=name, limit=limits or None, **options)(call)

    def run(self, seconds, length=lambda _: 100):
        """Run each job for `length(job)` ms, and return the jobs that started. Time passes as the gate asks."""
        started, end = [], self.now + seconds * 1000
        while self.now < end:
            while self._ends and self._ends[0][0] <= self.now:
                self.finish(heapq.heappop(self._ends)[1])
            while job := self.start():
                started.append(job)
                heapq.heappush(self._ends, (self.now + length(job), job.id))
            self.now = min(end, self.next_time() or end, self._ends[0][0] if self._ends else end)
        return started

    def close(self):
        self.app.close()


class SqlGate(SimulatedGate):
    """Its work is the number of jobs that claims look at."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch, KeyUse, "candidate")
        # The pruner follows the real clock, and a key whose state it has deleted does not catch up on a late start.
        monkeypatch.setattr(Transaction, "prune_rate_states", lambda *_: 0)
        self._consumer = self.app.broker.consume(["default"], limit=1000)
        self._held = {}

    def enqueue(self, calls, batch=900):
        for first in range(0, len(calls), batch):
            self.app.enqueue_many(calls[first : first + batch])

    def start(self):
        got = self._consumer.receive(1)
        while not got and self._consumer.timeout() == 0:
            got = self._consumer.receive(1)
        self._held |= {each.message.id: each for each in got}
        return got[0].message if got else None

    def finish(self, job_id):
        self._consumer.settle([(self._held.pop(job_id), Done())])

    def cancel(self, job_id):
        self.app.job(job_id).cancel()

    def next_time(self):
        timeout = self._consumer.timeout()
        return timeout and self.now + max(1, round(timeout * 1000))

    def close(self):
        self._consumer.close()
        super().close()


class LeaderGate(SimulatedGate):
    """Its work is the number of moves between wait queues."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch, WaitQueue, "push")
        self._limiter = RateLimiter("leader")
        self._limiter.advance(self.now, is_log_read=True, is_log_expected=True)
        self._waitlist = Waitlist(self._limiter.opens_at)
        self._jobs, self._places = {}, count()

    def enqueue(self, calls, batch=None):
        for job in (each.message for each in calls):
            self._jobs[job.id] = job
            keys, place = read_keys(job.headers), next(self._places)
            self._waitlist.add(WaitEntry(token=job.id, queue="q", keys=keys, priority=job.priority, place=place))

    def start(self):
        if (entry := self._waitlist.peek("q", self.now)) is None:
            return None
        self._waitlist.rotation.start(entry, "q")
        for keys in entry.keys.limits:
            self._limiter.start(entry.token, keys, self._waitlist.terms(keys), self.now)
        self._waitlist.hold(entry.keys)
        self._waitlist.remove(entry.token)
        return self._jobs[entry.token]

    def finish(self, job_id):
        self._waitlist.free(read_keys(self._jobs[job_id].headers))

    def cancel(self, job_id):
        self._waitlist.remove(job_id)

    def next_time(self):
        return self._waitlist.next_time("q")
