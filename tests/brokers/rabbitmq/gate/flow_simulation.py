"""Adds the log of flows to the simulated server."""

import json

from msgspec.structs import replace

from dibs.brokers.flows import records
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Replayed, Settled
from dibs.brokers.rabbitmq.ledger.history.job import JobHistory
from dibs.brokers.rabbitmq.ledger.history.outcomes import ENDS
from dibs.brokers.rabbitmq.queues.consumer import flow_outcomes
from dibs.brokers.rabbitmq.queues.consumer.held import GatedReceipt, key_of
from dibs.brokers.rabbitmq.queues.flow_batch import REPLAY_STEP, advance
from dibs.model.covering import COVERS
from dibs.model.flows import Stencil, membership_of, with_membership
from dibs.model.keys import to_header
from dibs.model.message import Message
from dibs.outcome import RetryIn
from tests.brokers.rabbitmq.gate.simulation import Queue, Server, Worker, transmit


def member(job_id, inputs=(), *, flow="flow", version=1, delay=0, padding="", must_succeed=True, **fields):
    """Return a job whose arguments are the results of its inputs."""
    stencil = Stencil()
    texts = [stencil.placeholder(each, must_succeed=must_succeed, is_private=False) for each in inputs]
    body = b'{"args":[%b],"kwargs":{}}' % ",".join(f'"{text}"' for text in [*texts, padding] if text).encode()
    body = stencil.write(body, delay=delay) if inputs else body
    return with_membership(Message(body=body, queue="q", id=job_id, task="task", **fields), flow, version)


def fanned_out(job_id, children, covers=None):
    """Return a pending job whose result is the list of its children's."""
    stencil = Stencil()
    texts = [stencil.placeholder(each.id, must_succeed=True, is_private=False) for each in children]
    body = stencil.write(b"{}", result=json.dumps(texts).encode())
    headers = {} if covers is None else {COVERS: to_header(covers)}
    return with_membership(Message(body=body, queue="q", id=job_id, task="task", headers=headers), "flow", 2)


class FlowWorker(Worker):
    def offer(self):
        return replace(super().offer(), flows=True)

    def store_retry(self, job):
        if membership_of(job.message.headers) is None:
            super().store_retry(job)
            return
        receipt = GatedReceipt(key_of(job.message, job.token), job.position)
        outcome = RetryIn(0, job.message.after_failure(""))
        self.server.write(*flow_outcomes.prepare(receipt, job.message, outcome, "worker").records)

    def message(self, job_id):
        return next(job.message for job in self.jobs.values() if job.message.id == job_id)

    def record(self, state="done", result=b"1"):
        """Store the ends of its jobs in the log, without reporting them."""
        for job in self.jobs.values():
            if membership_of(job.message.headers) is not None:
                self.server.write(records.ended(job.message, state, self.server.now, result=result))

    def finish(self, state="done", result=b"1"):
        self.record(state, result)
        super().finish()


class FlowServer(Server):
    def __init__(self):
        self.log = Queue()
        self.prefetch, self.size_limit = 65535, None
        super().__init__()

    def worker(self, slots=1, takes=None):
        return FlowWorker(self, slots, takes)

    def write(self, *written):
        self.log.ready.append(records.encode(written))

    def send(self, *members):
        self.write(*records.enqueued(members, self.now, with_calls=True))

    def replay(self, letter):
        self.send(advance(letter, REPLAY_STEP))

    def fan_out(self, job_id, *children, covers=None):
        parent = fanned_out(job_id, children, covers)
        self.write(records.fanned_out(parent, children, self.now, with_calls=True))

    def request_cancel(self, job_id):
        self.control.cancels[job_id] = self.now
        self.control._next += 1

    def shown(self, job_id):
        """Return the status that the leaders' entries give a job."""
        history = JobHistory(job_id)
        for entry in self.ledger:
            if isinstance(entry, Replayed) and job_id in entry.ids:
                history.add_replayed(entry.at, entry.queue)
            elif isinstance(entry, Awaiting | Settled) and entry.id == job_id:
                history.add_ended(entry) if isinstance(entry, Settled) else history.add_awaiting(entry)
        history.apply_changes()
        statuses = {state: outcome for outcome, state in ENDS.items()}
        return "pending" if history.is_pending else statuses.get(history.outcomes.state, "ready")

    def replace_leader(self):
        self.log.requeue()
        super().replace_leader()
        self.leader.flows.log.is_expected = True
        self._is_subscribed = False

    def step(self, crash_after=None):
        flows, leader_step, count = self.leader.flows, self.leader.step, 0
        self.now += 1
        if self.leader.takeover.reads_jobs and not self._is_subscribed:
            self._is_subscribed = True
            flows.log.request_barrier()
        while self._is_subscribed and self.log.ready and not self.log.is_slow and len(self.log.held) < self.prefetch:
            content, (_, tag) = self.log.deliver()
            flows.on_log(tag + 1, content if isinstance(content, bytes) else transmit(content))

        def step_with_flows(now, is_full):
            nonlocal count
            step, effects = leader_step(now, is_full=is_full), self._effects(flows.take_step(now))
            count = len(effects)
            for apply, item in effects[:crash_after]:
                apply(item)
            return step if crash_after is None or crash_after >= count else type(step)()

        leader = self.leader
        leader.step = step_with_flows
        try:
            return super().step(crash_after) or bool(count)
        finally:
            del leader.step

    def _effects(self, step):
        flows, log = self.leader.flows, self.log
        barrier = flows.log.take_barrier() if self._is_subscribed else None
        phases = [
            (self.request_cancel, step.cancels),
            (self.ledger.append, [entry for entry, _ in step.entries]),
            (log.ready.append, [*step.to_log, *filter(None, step.snapshot.messages if step.snapshot else ())]),
            (self._acknowledge_up_to, [step.snapshot.tag] if step.snapshot else []),
            (lambda tag: log.held.pop(tag - 1), step.spent),  # the server refuses a second acknowledgement
            (lambda size: flows.releases.on_size(size, self.size_limit), filter(None, [step.untried_bytes])),
            (log.ready.append, filter(None, [barrier])),
            (bool, [None] * (step.next_at is not None)),
        ]
        return [(apply, item) for apply, items in phases for item in items]

    def _acknowledge_up_to(self, last):
        self.log.held = {tag: content for tag, content in self.log.held.items() if tag >= last}
