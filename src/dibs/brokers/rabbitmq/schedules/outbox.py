"""Publishes the jobs that the log lists as unsent, each with a copy to the log."""

import math
import time
from collections.abc import Callable, Sequence

from msgspec.structs import replace
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.probe import ask_each
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState
from dibs.brokers.rabbitmq.queues.batch import batch_of, enqueued_by
from dibs.brokers.rabbitmq.queues.topology import GATE, Topology
from dibs.brokers.rabbitmq.schedules.state import Event, Staged, State
from dibs.brokers.rabbitmq.schedules.topology import log_name
from dibs.errors import BrokerUnavailable
from dibs.model.keys import KEYS
from dibs.model.message import Message, now_ms
from dibs.schedules.changes import TickEnded

#: The most unconfirmed jobs.
_WINDOW = 2000
#: Seconds before a failing queue is tried again.
_RETRY = 2.0
#: Seconds after which a job that is not confirmed ends the term. A channel can be stuck with a deleted queue, or
#: with a leader that has died, and only a new channel helps.
_STUCK = 30.0
#: Seconds that the search for a former leader's unconfirmed job may take. It needs a moment with an empty queue.
_SEARCH_TIMEOUT = 600.0


class TickOutbox:
    """The channel that consumes the election's queue. A former leader cannot publish on it."""

    _publisher: Publisher[Message | None]

    def __init__(self, topology: Topology, *, has_ledger: bool, is_cluster: bool) -> None:
        self.topology = topology
        self.on_answers: Callable[[], None] = lambda: None
        #: The queues that take no jobs, with the monotonic time of the next attempt and the reason.
        self.failing: dict[str, tuple[float, str]] = {}
        self._has_ledger = has_ledger
        #: Since when no node has crashed. In a cluster, this connection proves nothing about the other nodes.
        self._up_since = math.inf if is_cluster else now_ms()
        self._answers: list[tuple[Message, PublishState]] = []
        #: The jobs that are published and whose answers are not logged yet.
        self._in_flight: set[str] = set()
        #: The monotonic time of each unconfirmed job's first publish.
        self._attempts: dict[str, float] = {}
        #: Since when each unconfirmed job of a former leader is known.
        self._inherited: dict[str, float] = {}

    @classmethod
    async def open(
        cls, connection: AmqpConnection, topology: Topology, *, has_ledger: bool, is_cluster: bool
    ) -> TickOutbox:
        """Open the channel."""
        outbox = cls(topology, has_ledger=has_ledger, is_cluster=is_cluster)
        outbox._publisher = await Publisher.open(connection, outbox._on_answer, lambda: outbox.on_answers())  # noqa: PLW0108
        return outbox

    @property
    def channel(self) -> Channel:
        """The channel."""
        return self._publisher.channel

    @property
    def is_busy(self) -> bool:
        """Whether confirms are outstanding."""
        return bool(self._in_flight)

    def take_events(self, state: State) -> list[Event]:
        """Return the events that the leader must log before it calls `send` again."""
        events = self._resolve_inherited(state)
        answers, self._answers = self._answers, []
        for message, answer in answers:
            self._in_flight.remove(message.id)
            if answer == PublishState.STORED:
                self._attempts.pop(message.id, None)
                self.failing.pop(message.queue, None)
                events.append(Staged(message.id, "stored"))
            else:
                self._fail(message.queue, "The queue is full or has no leader.")
                events.append(Staged(message.id, "unsent"))
        if not self._has_ledger:  # nothing more will become known
            stored = [each.job_id for each in events if isinstance(each, Staged) and each.stage == "stored"]
            stored += [job_id for job_id, job in state.jobs.items() if job.stage == "stored"]
            events += [TickEnded(state.jobs[each].name, each, "enqueued", 0) for each in stored if each in state.jobs]
        return events

    async def send(self, state: State) -> None:
        """Publish unsent jobs without waiting for their confirms."""
        now = time.monotonic()
        self._attempts = {
            key: at for key, at in self._attempts.items() if key in state.jobs or key in self._in_flight
        }
        for job_id, since in self._attempts.items():
            if now - since > _STUCK:
                raise BrokerUnavailable(f"The server has not accepted job {job_id} within {_STUCK:g} s.")
        unsent = [job.message for job in state.jobs.values() if job.message and job.stage == "unsent"]
        for queue in self.failing.keys() - {message.queue for message in unsent}:
            del self.failing[queue]
        resting = {queue for queue, (until, _) in self.failing.items() if until > now}
        ready = [each for each in unsent if each.id not in self._in_flight and each.queue not in resting]
        if ready := ready[: _WINDOW - len(self._in_flight)]:
            problems = await ask_each(set(map(_destination, ready)), self._check_queue)
            for message in ready:
                if (problem := problems[_destination(message)]) is not None:
                    self._fail(message.queue, errors.text_of(problem))
            self._publish([message for message in ready if problems[_destination(message)] is None])

    def _resolve_inherited(self, state: State) -> list[Event]:
        """Decide about unconfirmed jobs that the tracker cannot find. Only a crash of the server can lose them."""
        now, events = time.monotonic(), list[Event]()
        sent = [job.message for job in state.jobs.values() if job.message and job.stage == "sent"]
        sent = [message for message in sent if message.id not in self._in_flight]
        self._inherited = {message.id: self._inherited.get(message.id, now) for message in sent}
        for message in sent:
            if not self._has_ledger or now - self._inherited[message.id] > _SEARCH_TIMEOUT:
                was_server_up = self._up_since < (message.enqueued or 0)
                events.append(Staged(message.id, "stored" if was_server_up else "unsent"))
        return events

    async def _check_queue(self, queue: str) -> None:
        """Raise if a queue is missing. The copy to the log keeps the server from returning such a job."""
        connection, topology = self.channel.connection, self.topology
        stored = topology.names.gate_jobs if queue == GATE else topology.names.stored(queue)
        try:
            if await topology.probe.depth(connection, stored) is None:
                if not topology.may_declare:
                    raise BrokerUnavailable(f"Queue {stored!r} does not exist, and this app has declare=False.")
                topology.forget([queue])
            await topology.ensure(connection, [queue])
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code != errors.ACCESS_REFUSED:  # this worker may be allowed only to publish to it
                raise

    def _publish(self, messages: Sequence[Message]) -> None:
        names = self.topology.names
        published: list[tuple[Envelope, Message | None]] = []
        if self._has_ledger:
            header = codec.encode({"app_id": "dibs"})
            published += [(Envelope(names.ledger, "", header, body), None) for body in enqueued_by(messages).values()]
        for message, envelope in zip(messages, batch_of(messages, names, is_call=True).envelopes, strict=True):
            properties = codec.decode(envelope.header)
            properties["headers"]["BCC"] = [log_name(names)]
            published.append((replace(envelope, header=codec.encode(properties)), message))
            self._in_flight.add(message.id)
            self._attempts.setdefault(message.id, time.monotonic())
        self.channel.check()
        self._publisher.publish(published)

    def _on_answer(self, message: Message | None, state: PublishState) -> None:
        if message is not None:
            self._answers.append((message, state))

    def _fail(self, queue: str, reason: str) -> None:
        self.failing[queue] = time.monotonic() + _RETRY, reason


def _destination(message: Message) -> str:
    return GATE if KEYS in message.headers else message.queue
