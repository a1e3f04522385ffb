"""Addresses messages to the log of flows, the queue `dibs.gate.flows`, which the gate's leader reads.

The body of a message is a list of records, as `dibs.brokers.flows` encodes them. The leader applies all of them or
none, so a message is a transaction.
"""

from collections.abc import Sequence

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.amqp.channel import Envelope
from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.brokers.rabbitmq.queues.topology import FLOWS, Names
from dibs.model.message import new_id


def to_log(body: bytes, names: Names, *, job_id: str = "", kind: str | None = None) -> Envelope:
    """Address a message to the log. `job_id` names it in errors. Only the leader's own messages have a `kind`."""
    properties = {"delivery_mode": 2, "message_id": new_id()} | ({} if kind is None else {"type": kind})
    return Envelope(names.exchange, names.flow_log, codec.encode(properties), body, job_id)


def log_batch(bodies: Sequence[tuple[str, bytes]], names: Names) -> PublishBatch:
    """Return a batch with one message for each job id and list of encoded records."""
    envelopes = [to_log(body, names, job_id=job_id) for job_id, body in bodies]
    return PublishBatch(envelopes, nonce=new_id(), queues=frozenset({FLOWS}))
