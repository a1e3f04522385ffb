"""Cancels the leader's jobs. A waiting job ends at once, and the workers of a running one are told."""

from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.flows.state import FlowState
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob
from dibs.brokers.rabbitmq.ledger import entries
from dibs.model.message import Message
from dibs.outcome import Cancelled


class GateCanceller:
    """Applies cancel notices, and the requests in the control stream. `worker` names this process in the ledger."""

    def __init__(self, lifecycle: JobLifecycle, flows: FlowState, *, worker: str) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._waitlist, self._registry = lifecycle.backlog, lifecycle.waitlist, lifecycle.registry
        self._control, self._step = lifecycle.control, lifecycle.step
        self._flows = flows
        self._worker = worker
        #: The control stream's offset at the last comparison of all jobs with its requests.
        self._checked = 0

    def on_notice(self, job_id: str, now: int) -> None:
        """Cancel the jobs with an id that a notice names."""
        for job in self._backlog.find(job_id):
            if job.is_admitted:  # otherwise it was enqueued after the notice
                self.cancel(job, now)

    def apply_requests(self, now: int) -> None:
        """Apply the control stream, which also covers retries and the requests whose notices were lost."""
        ids = self._lifecycle.take_unchecked()
        if self._checked != self._control.place:
            self._checked = self._control.place
            ids |= self._backlog.tokens.keys() & self._control.cancels.keys()
        for job_id in ids:
            for job in self._backlog.find(job_id):
                if job.is_cancelled or self._control.means(job.message):
                    self.cancel(job, now)

    def was_cancelled(self, job: BacklogJob, *, before: BacklogJob) -> bool:
        """Return whether a job was cancelled before a call was made, which must then not be merged into it."""
        return job.is_cancelled or self.was_requested(job.message, before=before)

    def was_requested(self, job: Message, *, before: BacklogJob) -> bool:
        """Return whether the control stream has a cancel request for a job from before a call."""
        at = self._control.cancels.get(job.id)
        return at is not None and at < before.place // 1_000_000 and self._control.means(job)

    def cancel(self, job: BacklogJob, now: int) -> None:
        """End a waiting job, or tell the workers of a running one."""
        if holders := self._registry.holders.get(job.token):
            job.is_cancelled = True
            for peer in holders:
                peer.cancelled.append(job.token)
            return
        if job.is_member:
            self._waitlist.remove(job.token)
            self._flows.releases.withhold(job.message.id, job.token)
            return
        message = self._backlog.load(job)
        ended = entries.ended(message, Cancelled(), self._worker, now)
        self._step.records.append((ended, message.properties.get("reply_to")))
        self._lifecycle.end(job.token)
