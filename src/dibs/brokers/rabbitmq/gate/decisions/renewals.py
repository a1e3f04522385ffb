"""Publishes held jobs again: when they are old, often redelivered, or have come back from a lost worker."""

from itertools import islice

from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.takeover import Takeover
from dibs.brokers.rabbitmq.gate.flows.releases import is_member_token
from dibs.brokers.rabbitmq.gate.flows.state import FlowState
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob
from dibs.brokers.rabbitmq.gate.leader.dispatch import STEP_BYTES

#: Ticks after which a job is republished, to avoid the consumer timeout and to limit the growth of the queue's log.
RENEW_AFTER = 600
#: Redeliveries after which a job is republished, because a policy may set a delivery limit.
_MAX_REDELIVERIES = 5
#: The most renewals in one step.
_STEP_RENEWALS = 200


class Renewals:
    """Decides which jobs are renewed, and counts their returns, which only a renewal stores."""

    def __init__(self, lifecycle: JobLifecycle, flows: FlowState, takeover: Takeover) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._registry = lifecycle.backlog, lifecycle.registry
        self._flows = flows
        self._takeover = takeover
        #: During the takeover: the returns of unread jobs whose workers are gone.
        self._returns: dict[str, int] = {}
        #: The tokens to renew early.
        self._stale: set[str] = set()

    def on_delivery(self, job: BacklogJob, receipt: object, returns: int, redeliveries: int) -> None:
        """Give a job its newest delivery, and restart its timer. `returns` is the count in that message."""
        job.receipt, job.is_spared = receipt, False
        self._backlog.touch(job, self._lifecycle.ticks)
        self.count_returns(job.token, max(returns, self._returns.pop(job.token, 0)))
        if redeliveries >= _MAX_REDELIVERIES:
            self._stale.add(job.token)

    def count_returns(self, token: str, returns: int) -> None:
        """Record that a job has come back from lost workers at least this often."""
        if is_member_token(token):
            self._flows.count_returns(token, returns)
        if (job := self._backlog.jobs.get(token)) is None:
            if not self._takeover.is_complete:
                self._returns[token] = max(returns, self._returns.get(token, 0))
        elif returns > job.message.returns:
            job.message = replace(job.message, returns=returns)
            if not job.is_member:
                self._stale.add(token)

    def forget_unread(self) -> None:
        """Forget the returns of the jobs that the takeover did not find."""
        self._returns.clear()

    def renew(self) -> bool:
        """Publish some old jobs again under their tokens. Return whether more are left."""
        jobs, size = self._backlog.jobs, 0
        while jobs and (oldest := next(iter(jobs.values()))).since + RENEW_AFTER <= self._lifecycle.ticks:
            self._backlog.touch(oldest, self._lifecycle.ticks)
            if not oldest.is_member and (oldest.is_spared or oldest.token not in self._registry.holders):
                self._stale.add(oldest.token)
            oldest.is_spared = True
        for token in list(islice(self._stale, _STEP_RENEWALS)):
            self._stale.remove(token)
            if (job := jobs.get(token)) is not None:
                self._lifecycle.publish(job, [])
                if (size := size + job.size_bytes) >= STEP_BYTES:
                    break
        return bool(self._stale)
