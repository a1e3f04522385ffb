"""Changes a waiting job in place: its keys after a deployment, and its time after `dibs retry`.

A member of a flow changes only in this leader's memory. The next leader reads it from the log as it was.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.merging import Merger
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob
from dibs.brokers.rabbitmq.gate.protocol import Revision
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Enqueued, Merged
from dibs.brokers.rabbitmq.queues.gate_stamp import enqueue_position
from dibs.model.merging import is_debounced_late
from dibs.model.message import was_sent_again


class Rewriter:
    """Stores a change in the ledger and in the queue of jobs."""

    def __init__(self, lifecycle: JobLifecycle, merger: Merger, covers: Covers) -> None:
        self._lifecycle = lifecycle
        self._backlog = lifecycle.backlog
        self._merger = merger
        self._covers = covers

    def revise(self, job: BacklogJob, revision: Revision, now: int) -> None:
        """Give a waiting job other keys and tags. Without any key it stays here, and waits only for a worker."""
        before = job.keys
        due = revision.due if (revision.due or 0) < (job.message.due or 0) else job.message.due
        message = replace(self._backlog.load(job), headers=revision.headers, due=due)
        self._lifecycle.waitlist.remove(job.token)
        self._backlog.remove_sharing(job)
        self._backlog.rewrite(job, message)
        job.is_checked = True
        self._covers.free_kept_above(message)
        # Outside an order, a member's position is only the time of its last release.
        has_position = job.token in self._lifecycle.waitlist.orders if job.is_member else bool(job.position)
        if was_sent_again(message) and not has_position:
            job.position = enqueue_position(message)
        if job.keys.debounce and not job.called and not job.is_retry:
            job.called = job.position or job.place
        self._store(job, entries.enqueued(message), now)
        if job.keys.unique and (job.keys.unique != before.unique or is_debounced_late(before)):
            self._merger.merge_duplicate(job, now)

    def make_due(self, ids: Iterable[str], now: int) -> list[str]:
        """End the delay of these jobs, and return the ids that had one. See `Broker.retry`."""
        changed = []
        for job_id in ids:
            for job in self._backlog.find(job_id):
                if self._lifecycle.is_waiting(job) and not job.is_due(now):
                    job.message = replace(job.message, due=now)
                    self._store(job, None, now)
                    changed.append(job_id)
        return list(dict.fromkeys(changed))

    def _store(self, job: BacklogJob, content: Enqueued | None, now: int) -> None:
        lifecycle, message = self._lifecycle, job.message
        entry = Merged(message.id, message.id, now, message.due, message.priority, message.expires, content)
        lifecycle.step.records.append((entry, None))
        if job.is_member:
            lifecycle.waitlist.orders.leave(job.token)
            lifecycle.ordering.keep(job)
            lifecycle.let_wait(job.token)
        else:
            lifecycle.replace(job, [])
