"""A batch of messages that one caller publishes together, with the state of each."""

from collections.abc import Callable, Container, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from dibs.brokers.rabbitmq.amqp.channel import Envelope
from dibs.brokers.rabbitmq.amqp.publisher import PublishState
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Entry, Replayed
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.gate_stamp import address_to_gate, new_stamp
from dibs.brokers.rabbitmq.queues.topology import (
    DELAY_STEP,
    FLOWS,
    GATE,
    HIGH_PRIORITY,
    LEVELS,
    LONGEST_DELAY,
    Names,
    steps_until,
)
from dibs.errors import BadOption, BrokerBusy, DibsError, HandoverUncertain, MessageTooLarge
from dibs.model.keys import read_keys
from dibs.model.message import Message, new_id, now_ms
from dibs.model.names import DEAD_SUFFIX

#: The most jobs in one ledger record, and about the most bytes of their bodies.
_RECORD_JOBS, _RECORD_BYTES = 100, 48 * 1024


class Delay(NamedTuple):
    """The route of a delayed message."""

    names: Names
    #: Without the namespace.
    queue: str
    #: In ms since 1970.
    due: int
    #: The delay at the time of the enqueue, in steps.
    steps: int
    #: It waits in the delay queues for high priorities, on servers that have them.
    is_high: bool


class PublishBatch:
    """Messages that are published together. Once submitted, only the producer's I/O thread changes it."""

    def __init__(
        self,
        envelopes: list[Envelope],
        *,
        nonce: str,
        queues: frozenset[str],
        later: Mapping[int, Delay] = MappingProxyType({}),
    ) -> None:
        """Create a batch.

        Args:
            envelopes: the messages.
            nonce: the prefix of each `dibs-put` header, which a dash and the index follow.
            queues: the queues to declare, without the namespace.
            later: the delayed messages, by index.
        """
        self.envelopes = envelopes
        self.nonce = nonce
        self.queues = queues
        self._later = later
        #: How many delay levels are needed.
        self.levels = max((each.steps.bit_length() for each in later.values()), default=0)
        self.largest_bytes = max((len(envelope.body) for envelope in envelopes), default=0)
        self.on_over: Callable[[], object] = bool  # replaced when it is submitted
        #: If it is set, the batch is recalled instead of being sent again, and this is called.
        self.on_recalled: Callable[[], None] | None = None
        self.states = bytearray(len(envelopes))
        #: Messages that were sent and never answered. They may be stored.
        self.doubtful: set[int] = set()
        #: An error that retrying cannot fix.
        self.error: DibsError | None = None
        #: The last temporary error.
        self.trouble: DibsError | None = None
        self.is_over = False
        #: A task is declaring its queues or waiting to retry.
        self.is_recovering = False
        self.failures = 0
        #: How many messages of this attempt are not answered yet.
        self.unanswered = 0
        #: The ledger record to send with the first publish of the message at each index.
        self.records: dict[int, bytes] = {}
        #: Whether any of those records was sent.
        self.is_told = False
        #: The jobs of each message that holds a flow, by index, and their ledger records, which follow the confirm.
        self.members: dict[int, list[str]] = {}
        self.flow_records: Sequence[bytes] = ()
        #: A number for each message, by which they are published. Empty: by their indexes.
        self.order: Sequence[int] = ()

    def add_flow(self, envelope: Envelope, members: Sequence[Message]) -> None:
        """Add the message that holds a flow, before the batch is submitted."""
        self.members[len(self.envelopes)] = [member.id for member in members]
        self.envelopes.append(envelope)
        self.states.append(PublishState.WAITING)
        self.queues |= {FLOWS, *(member.queue for member in members)}
        self.largest_bytes = max(self.largest_bytes, len(envelope.body))

    @property
    def is_stored(self) -> bool:
        """Whether every message is confirmed."""
        return self.states.count(PublishState.STORED) == len(self.states)

    def address(self, index: int, *, splits_levels: bool) -> Envelope:
        """Return a message, routed for the delay that remains now."""
        later = self._later.get(index)
        if later is not None:
            # The clock may have been set back, and only the levels for the original delay are declared.
            steps = min(later.steps, steps_until(later.due))
            exchange, key = later.names.route(later.queue, steps, is_high=later.is_high and splits_levels)
            self.envelopes[index] = msgspec.structs.replace(self.envelopes[index], exchange=exchange, routing_key=key)
        return self.envelopes[index]

    def use_normal_levels(self) -> bool:
        """Route delayed messages of high priority like the others from now on. Return whether there were any."""
        had_high = any(later.is_high for later in self._later.values())
        self._later = {index: later._replace(is_high=False) for index, later in self._later.items()}
        return had_high

    def unstored(self) -> list[int]:
        """Return the indexes of the unconfirmed messages, in the order of publishing."""
        indexes = [index for index, state in enumerate(self.states) if state != PublishState.STORED]
        return sorted(indexes, key=self.order.__getitem__) if self.order else indexes

    def certainly_not_stored(self) -> list[str]:
        """Return the ids of the messages that the server cannot have stored."""
        in_doubt = {PublishState.SENT, PublishState.STORED}
        return [
            envelope.id
            for index, (envelope, state) in enumerate(zip(self.envelopes, self.states, strict=True))
            if state not in in_doubt and index not in self.doubtful
        ]

    def too_large(self, location: str, limit: int) -> MessageTooLarge:
        """Return the error for its largest message, whose body has more than `limit` bytes."""
        if (largest := max(self.envelopes, key=lambda envelope: len(envelope.body), default=None)) is None:
            return MessageTooLarge(f"{location} accepts at most {limit} bytes.")
        return MessageTooLarge(
            f"Message {largest.id} has {len(largest.body)} bytes; {location} accepts at most {limit}. "
            "Store large payloads elsewhere, and send a reference."
        )

    def failure(self, location: str, timeout: float, unreachable: DibsError | None) -> DibsError:
        """Return the error for a caller that waited `timeout` seconds. `unreachable` is the connection's error."""
        missing = self.unstored()
        why = self.error or unreachable or self.trouble
        is_partly_stored = len(missing) < len(self.envelopes)
        if is_partly_stored or self.doubtful or PublishState.SENT in self.states:
            return HandoverUncertain(
                f"{location} did not confirm {len(missing)} of {len(self.envelopes)} messages"
                f"{f': {why}' if why else f' within {timeout:g} s.'} They may or may not be stored; "
                "enqueue them again with the same ids.",
                ids=[each for index in missing for each in self.members.get(index, [self.envelopes[index].id])],
            )
        if why is None:
            return BrokerBusy(f"{location} accepted none of {len(missing)} messages within {timeout:g} s.")
        return why


def batch_of(
    messages: Sequence[Message],
    names: Names,
    *,
    reply_to: str | None = None,
    is_call: bool = False,
    retried: str | None = None,
    positions: Sequence[int] = (),
) -> PublishBatch:
    """Address messages to their queues, through the delay levels if they are due later.

    `reply_to` is the queue on which this process receives outcomes. A unique or limited job goes to the gate;
    `is_call`, `retried` and its item of `positions` are for its stamp.

    Raises:
        BadOption: a delay is too long.
    """
    nonce = _new_nonce()
    addresses = {queue: names.route(queue, 0) for queue in {message.queue for message in messages}}
    envelopes, later, place = [], {}, 0
    for index, message in enumerate(messages):
        if message.headers and read_keys(message.headers) is not None:
            position = positions[index] if positions else 0
            stamp = new_stamp(message.queue, is_call=is_call, retried=retried, position=position, after=place)
            place = stamp.place
            envelopes.append(address_to_gate(message, stamp, names, f"{nonce}-{index}", reply_to))
            addresses[GATE] = names.exchange, names.gate_jobs
            continue
        exchange, key = addresses[message.queue]
        if message.due is not None and (steps := steps_until(message.due)):
            if steps.bit_length() > LEVELS:
                raise BadOption(
                    f"Job {message.id} is due {steps * DELAY_STEP / 86400:.0f} days from now; RabbitMQ supports "
                    f"delays of up to {LONGEST_DELAY / 86400:.0f} days."
                )
            # It is addressed when it is published.
            later[index] = Delay(names, message.queue, message.due, steps, message.priority >= HIGH_PRIORITY)
        header = wire.encode(message, f"{nonce}-{index}", reply_to=reply_to)
        envelopes.append(Envelope(exchange, key, header, message.body, message.id))
    return PublishBatch(envelopes, nonce=nonce, queues=frozenset(addresses), later=later)


def enqueued_by(
    messages: Sequence[Message],
    withdrawn: Container[str] = (),
    *,
    also: Callable[[Message], list[Entry]] | None = None,
) -> dict[int, bytes]:
    """Return the ledger records for these messages, each by the index of its last message.

    `withdrawn` has the ids that were recorded as dropped after a failed enqueue. They need a replay entry.
    `also` returns further entries of a message.
    """
    records: dict[int, bytes] = {}
    batch: list[Entry] = []
    size = 0
    for index, message in enumerate(messages):
        entry = entries.enqueued(message)
        batch.append(entry)
        if message.id in withdrawn:
            batch.append(Replayed([message.id], message.queue, now_ms()))
        if also is not None:
            batch += also(message)
        size += len(entry.body or b"")
        if len(batch) >= _RECORD_JOBS or size > _RECORD_BYTES or index == len(messages) - 1:
            records[index] = entries.encode(batch)
            batch.clear()
            size = 0
    return records


def dead_letter_batch(message: Message, death: wire.Death, names: Names) -> PublishBatch:
    """Return a message addressed to the dead letters of its queue."""
    nonce = _new_nonce()
    header = wire.encode(message, f"{nonce}-0", death)
    envelope = Envelope(names.exchange, names.dead(message.queue), header, message.body, message.id)
    return PublishBatch([envelope], nonce=nonce, queues=frozenset({message.queue + DEAD_SUFFIX}))


def _new_nonce() -> str:
    return new_id()[-12:]  # random digits, which are fetched for many at a time
