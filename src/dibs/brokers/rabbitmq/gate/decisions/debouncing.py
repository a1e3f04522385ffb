"""Gives the waiting jobs of a debounced key its newest arguments.

A retry can arrive after the report of its run. So a key stays closed after each run until a barrier has shown that
the retry is read.
"""

from collections import Counter
from collections.abc import Iterable
from functools import partial

from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers, Change
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.takeover import Takeover
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Merged
from dibs.model.keys import Keys
from dibs.model.merging import is_debounced_late, refresh, shares_content


class Debouncer:
    """Dates debounced calls, and shares their content."""

    def __init__(self, lifecycle: JobLifecycle, barriers: Barriers, takeover: Takeover) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._waitlist, self._registry = lifecycle.backlog, lifecycle.waitlist, lifecycle.registry
        self._step = lifecycle.step
        self._barriers = barriers
        self._takeover = takeover
        #: The debounced calls that were read during the takeover. A former leader may have merged them.
        self.inherited: set[str] = set()
        #: The keys that await a barrier.
        self._closed: Counter[str] = Counter()

    def inherit(self, call: BacklogJob) -> None:
        """Record that a debounced call was read during the takeover."""
        self.inherited.add(call.token)

    def forget_inherited(self) -> None:
        """Forget the calls of the takeover, which have all been admitted or merged."""
        self.inherited.clear()

    def date_call(self, call: BacklogJob) -> None:
        """Make a debounced call newer than the jobs of its key, whatever the clocks of their producers say."""
        earlier = () if call.token in self.inherited else self._backlog.find_sharing(call.keys.unique)
        call.called = max([call.place, *(job.called + 1 for job in earlier)])

    def close(self, peer: Peer, tokens: Iterable[str]) -> None:
        """Close the debounced keys of these runs until the retries that are stored by now have been read."""
        is_reading = self._takeover.reads_jobs and not self._takeover.is_complete  # an unread job may be debounced
        if not (self._backlog.sharing or is_reading):
            return
        for token in tokens:
            hold, job = peer.holds.get(token), self._backlog.jobs.get(token)
            key = hold.keys.unique if hold and hold.keys else ""
            if key and (is_reading if job is None else shares_content(job.keys)):
                self._closed[key] += 1
                self._waitlist.hold(Keys(unique=key))
                self._barriers.defer_after_jobs(Change(partial(self._reopen, key)))

    def _reopen(self, key: str) -> None:
        self._closed[key] -= 1
        if not self._closed[key]:
            del self._closed[key]
        self._waitlist.free(Keys(unique=key))
        self._lifecycle.mark_unshared(key)

    def share(self, now: int) -> None:
        """Give the waiting jobs of each changed key the newest content among them. See `shares_content`."""
        for key in self._lifecycle.take_unshared().difference(self._closed):
            waiting = [job for job in self._backlog.find_sharing(key) if job.token not in self._registry.holders]
            givers = (job for job in waiting if not is_debounced_late(job.keys))
            newest = max(givers, key=lambda job: job.called, default=None)
            for job in waiting:
                called = (job.called or job.position or job.place) if is_debounced_late(job.keys) else job.called
                if newest is not None and called < newest.called:
                    message = refresh(self._backlog.load(job), self._backlog.load(newest))
                    self._backlog.rewrite(job, message)
                    job.called, content = newest.called, entries.enqueued(message)
                    entry = Merged(
                        message.id, message.id, now, message.due, message.priority, message.expires, content
                    )
                    self._step.records.append((entry, None))
                    self._lifecycle.replace(job, [])
