"""Names, declares and binds the work queues, dead-letter queues and delay levels.

Each is declared once per connection. An existing queue is never changed or deleted. To save round trips, only the
last of several commands on a channel waits for an answer: see `Channel.call`.
"""

import asyncio
import contextlib
import logging
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, request
from dibs.brokers.rabbitmq.amqp.codec import SHORT_STRING_BYTES
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import SINGLE_CONSUMER
from dibs.brokers.rabbitmq.amqp.probe import TIMEOUT, Probe
from dibs.brokers.rabbitmq.ledger import control
from dibs.brokers.rabbitmq.ledger.entries import Entry, InUse
from dibs.brokers.rabbitmq.ledger.streams import LedgerNames, Streams
from dibs.errors import BadName, BrokerUnavailable, LedgerUnavailable, QueueMismatch
from dibs.model.message import now_ms
from dibs.model.names import DEAD_SUFFIX, REMEMBERED_QUEUES, family_of

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds of the first delay level; each further one is twice as long.
DELAY_STEP = 0.125
#: How many levels there are: together they reach over 776 days.
LEVELS = 29
LONGEST_DELAY = DELAY_STEP * (2**LEVELS - 1)
_STEP_MS = int(DELAY_STEP * 1000)

#: RabbitMQ 4.x drops a message after 20 returns unless told otherwise, and browsing the dead counts as one;
#: 3.10 reads -1, which is "never" on 4.x, as "at once".
_MANY_RETURNS = 2**31 - 1
#: Milliseconds that a job may run: 30 years. Understood from 3.12 on; 0 would mean "at once".
LONG_RUN = 10**12
#: The arguments of every queue of dibs' own.
QUORUM = {"x-queue-type": "quorum", "x-delivery-limit": _MANY_RETURNS, "x-consumer-timeout": LONG_RUN}
#: RabbitMQ 4.3 waits this long (ms; by default 60,000) before it redelivers jobs that were held through a lost node.
#: Only work queues get it: 4.3 compares it, and the other queues that already exist lack it.
_DISCONNECTED = "x-consumer-disconnected-timeout"
#: The arguments of a new work queue, by `Queue.type`. An existing queue with `QUORUM` counts as "quorum" too.
ARGUMENTS: dict[str, dict[str, Any]] = {
    "quorum": QUORUM | {_DISCONNECTED: 1000},
    "plain-quorum": {"x-queue-type": "quorum"},
    "classic": {},
}
#: RabbitMQ 4.0 to 4.2 keep messages of this priority and above in a separate list of a quorum queue.
HIGH_PRIORITY = 5
#: A pseudo-queue. Its dead letters are the delayed messages whose queue no longer exists.
LOST = "dibs"
#: A pseudo-queue that stands for the queues of unique and limited jobs, and their name in the control stream.
GATE = "dibs.gate"
#: A pseudo-queue that stands for the log of flows, and for the gate, whose leader reads the log.
FLOWS = "dibs.gate.flows"

_NO_DEAD_LETTERS = "A dead-letter queue is unavailable. error=%s"


class Names(LedgerNames):
    """The names of one namespace's exchanges and queues."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self._prefix = f"{namespace}." if namespace else ""
        super().__init__(self._prefix)
        #: The exchange that jobs are published to.
        self.exchange = f"{self._prefix}dibs"
        #: The exchange at the end of a delay, and its alternate exchange for unroutable messages.
        self.due = f"{self._prefix}dibs.delay.due"
        self.lost = f"{self._prefix}dibs.delay.lost"
        self.lost_queue = f"{self._prefix}{LOST}{DEAD_SUFFIX}"
        #: The exchange for the gate's reports and inboxes, and the gate's two queues.
        self.gate = f"{self._prefix}{GATE}"
        self.gate_jobs, self.gate_reports = f"{self.gate}.jobs", f"{self.gate}.reports"
        self.flow_log = f"{self._prefix}{FLOWS}"

    def stored(self, queue: str) -> str:
        """Return the name under which the server has `queue`.

        Raises:
            BadName: with the namespace it is too long for the routing key of a delayed message.
        """
        name = self._prefix + queue
        limit = SHORT_STRING_BYTES - 2 * LEVELS
        if len(name.encode()) > limit:
            raise BadName(f"Queue {name!r} has {len(name.encode())} bytes with its namespace; at most {limit} fit.")
        return name

    def dead(self, queue: str) -> str:
        """Return the name of the queue that holds the dead letters of `queue`."""
        return self.stored(queue) + DEAD_SUFFIX

    def below(self, number: int) -> str:
        """Return the name of the exchange that a delay level leads to."""
        return self.level(number - 1) if number else self.due

    def lease(self, consumer: str, queue: str) -> str:
        """Return the name of the queue by which one consumer renews its hold on messages of `queue`."""
        return f"{self._prefix}dibs.lease.{consumer}.{queue}"

    def checkpoint(self, digest: str) -> str:
        """Return the name of the queue that holds the checkpoints of one running job."""
        return f"{self._prefix}dibs.checkpoint.{digest}"

    def walk(self, queue: str) -> str:
        """Return the name of the exclusive queue that locks the dead letters of `queue`."""
        return f"{self._prefix}dibs.walk.{queue}"

    def move(self, nonce: str = "") -> str:
        """Return the name of the exclusive queue that locks a move or, with a nonce, identifies its source."""
        return f"{self._prefix}dibs.move{f'.{nonce}' if nonce else ''}"

    def level(self, number: int) -> str:
        """Return the name of a delay level's exchange, and of its queue."""
        return f"{self._prefix}dibs.delay.{number:02}"

    def high_level(self, number: int) -> str:
        """Return the name of a delay level's queue for high priorities. See `splits_levels`."""
        return f"{self.level(number)}.high"

    def route(self, queue: str, steps: int, *, is_high: bool = False) -> tuple[str, str]:
        """Return exchange and routing key that bring a message to `queue` after `steps` delay steps.

        The key has one word per level: 0 skips the level, 1 waits in its queue, 2 in its queue for high priorities.
        """
        if not steps:
            return self.exchange, self.stored(queue)
        bits = ".".join(f"{steps:0{LEVELS}b}")
        if is_high:
            bits = bits.replace("1", "2")
        return self.level(steps.bit_length() - 1), f"{bits}.{self.stored(queue)}"

    def undelayed(self, routing_key: str) -> str:
        """Return the queue that a delayed message's routing key leads to."""
        return routing_key.split(".", LEVELS)[-1].removeprefix(self._prefix)


def steps_until(due: int) -> int:
    """Return the number of delay steps until `due`, rounded up so that no job arrives early."""
    return max(0, -((now_ms() - due) // _STEP_MS))


def counts_requeues(connection: AmqpConnection) -> bool:
    """Tell whether a `basic.nack` counts towards the delivery limit. Closing a channel counts on every release."""
    return connection.release < (4, 3)


def splits_levels(connection: AmqpConnection) -> bool:
    """Tell whether high priorities need delay queues of their own.

    RabbitMQ 4.0 to 4.2 expire only the message that they would deliver next, so a message of high priority that is
    not due yet holds up all normal ones.
    """
    return (4, 0) <= connection.release < (4, 3)


class Topology:
    """Declares queues, and remembers which ones exist."""

    def __init__(
        self,
        names: Names,
        types: Mapping[str, str],
        *,
        may_declare: bool,
        timeout: float = TIMEOUT,
        streams: Streams | None = None,
        reported: set[str],
    ) -> None:
        """Start with no known queues.

        Args:
            names: the namespace's names.
            types: the configured type of each queue. The caller may add more later.
            may_declare: if False, assume that everything exists.
            timeout: seconds after which a silent queue counts as unavailable.
            streams: where a new gate is announced to running workers.
            reported: the queues whose other arguments have been logged. A broker's connections share the set.
        """
        self.names = names
        self.may_declare = may_declare
        self.probe = Probe(timeout)
        #: Queues without dibs' arguments, to which the consumer timeout applies.
        self.foreign: set[str] = set()
        #: Queues whose declare without arguments succeeded.
        self.classic: set[str] = set()
        self._types = types
        self._streams = streams
        self._reported = reported
        #: Queues, and dead letters of queues under their own names.
        self._queues: set[str] = set()
        self._levels = 0
        self._has_exchanges = False
        #: Concurrent callers wait for the first one's declare.
        self._declaring_queue: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._declaring_exchanges, self._declaring_levels = asyncio.Lock(), asyncio.Lock()

    def copy(self) -> Topology:
        """Return a topology with the same settings, for another connection."""
        return Topology(
            self.names, self._types, may_declare=self.may_declare, streams=self._streams, reported=self._reported
        )

    def forget(self, queues: Iterable[str] | None = None) -> None:
        """Declare these queues (by default all), the exchanges and the delay levels again at their next use."""
        self._has_exchanges = False
        self._levels = 0
        self._queues.difference_update(tuple(self._queues) if queues is None else queues)

    def has(self, queues: frozenset[str], levels: int) -> bool:
        """Tell whether these queues and so many delay levels are known to exist."""
        return not self.may_declare or (queues <= self._queues and levels <= self._levels)

    async def ensure(self, connection: AmqpConnection, queues: Iterable[str], levels: int = 0) -> None:
        """Declare missing queues with their dead-letter queues, and the first `levels` delay levels.

        Raises:
            AMQPError: the server refused it, or the connection was lost.
            BrokerUnavailable: a queue is down, silent, or exclusive to another connection.
            QueueMismatch: a queue exists with an unusable type.
        """
        if not self.may_declare:
            return
        queues = tuple(queues)
        if len(self._declaring_queue) > 2 * REMEMBERED_QUEUES:  # each has its dead letters
            self._forget_family_queues(keep=frozenset(queues))
        for queue in queues:
            await self._ensure_queue(connection, queue)
        if levels > self._levels:
            await self._ensure_exchanges(connection)
            async with self._declaring_levels:
                if levels > self._levels:
                    await self._declare_levels(connection, levels)

    async def announce_gate(self, connection: AmqpConnection) -> None:
        """Tell all workers and operators that the namespace has unique or limited jobs."""
        if self.may_declare:
            with contextlib.suppress(LedgerUnavailable):  # workers with such tasks join the gate without it
                await self.write_control(connection, [InUse(GATE)])

    async def write_control(self, connection: AmqpConnection, wanted: Collection[Entry]) -> None:
        """Store entries in the control stream, unless the ledger is off. Raises as `control.order` does."""
        if self._streams is not None:
            await control.order(connection, self._streams, wanted)

    def _forget_family_queues(self, keep: Collection[str]) -> None:
        """Forget the queues that have no configured type of their own. They are declared again at their next use."""
        for queue, lock in tuple(self._declaring_queue.items()):
            name = queue.removesuffix(DEAD_SUFFIX)
            if not (lock.locked() or name in keep or name in self._types or queue in (GATE, FLOWS)):
                del self._declaring_queue[queue]
                for known in (self._queues, self.foreign, self.classic):
                    known.discard(queue)

    async def _ensure_exchanges(self, connection: AmqpConnection) -> None:
        """Declare the exchanges for new jobs and for due jobs. Every work queue is bound to both."""
        async with self._declaring_exchanges:
            if not self._has_exchanges:
                await self._declare_exchanges(connection)

    async def _declare_exchanges(self, connection: AmqpConnection) -> None:
        channel, names = await Channel.open(connection), self.names
        raw = channel.raw
        raw.exchange_declare(exchange=names.exchange, durable=True)
        raw.exchange_declare(exchange=names.lost, exchange_type="fanout", durable=True)
        await channel.call(
            raw.exchange_declare,
            exchange=names.due,
            exchange_type="topic",
            durable=True,
            arguments={"alternate-exchange": names.lost},
        )
        try:
            await self._declare_or_adopt(connection, names.lost_queue, QUORUM)
        except (BrokerUnavailable, QueueMismatch) as error:
            _log.warning(_NO_DEAD_LETTERS, error)
        else:
            raw.queue_bind(queue=names.lost_queue, exchange=names.lost, routing_key="")
            # For `Copier`: operators may write to this exchange only.
            await channel.call(
                raw.queue_bind, queue=names.lost_queue, exchange=names.exchange, routing_key=names.lost_queue
            )
        channel.discard()
        self._has_exchanges = True

    async def _ensure_queue(self, connection: AmqpConnection, queue: str) -> None:
        async with self._declaring_queue[queue]:
            if queue in self._queues:
                return
            if queue == FLOWS:
                await self._declare_flow_log(connection)
            elif queue == GATE:
                await self._declare_gate(connection)
            else:
                await self._declare_queue(connection, queue)

    async def _declare_flow_log(self, connection: AmqpConnection) -> None:
        """Declare the log before the gate. See `_declare_queue` for the order."""
        log = self.names.flow_log
        await self.probe.declare(connection, log, QUORUM | SINGLE_CONSUMER)
        await self._ensure_queue(connection, GATE)
        await self._ensure_exchanges(connection)
        await request(connection, "queue_bind", queue=log, exchange=self.names.exchange, routing_key=log)
        self._queues.add(FLOWS)

    async def _declare_gate(self, connection: AmqpConnection) -> None:
        """Announce the gate first, so that no crash leaves jobs in a gate of which the workers do not know."""
        names = self.names
        if self._streams is not None and await self.probe.depth(connection, names.gate_reports) is None:
            await self.announce_gate(connection)
        await self._declare_or_adopt(connection, names.gate_jobs, ARGUMENTS["quorum"])
        await self.probe.declare(connection, names.gate_reports, QUORUM | SINGLE_CONSUMER)
        await self._ensure_exchanges(connection)
        channel = await Channel.open(connection)
        raw = channel.raw
        raw.exchange_declare(exchange=names.gate, durable=True)
        raw.queue_bind(queue=names.gate_reports, exchange=names.gate, routing_key=names.gate_reports)
        await channel.call(
            raw.queue_bind, queue=names.gate_jobs, exchange=names.exchange, routing_key=names.gate_jobs
        )
        channel.discard()
        self._queues.add(GATE)

    async def _declare_queue(self, connection: AmqpConnection, queue: str) -> None:
        """Declare and bind a queue, then its dead letters.

        In this order: killed within two seconds, RabbitMQ forgets the log of the quorum queue that it made last.
        """
        is_dead = queue.endswith(DEAD_SUFFIX)
        stored = self.names.dead(queue.removesuffix(DEAD_SUFFIX)) if is_dead else self.names.stored(queue)
        kind = self._types.get(queue) or self._types.get(family_of(queue, tuple(self._types)) or "", "quorum")
        is_ours = await self._declare_or_adopt(connection, stored, QUORUM if is_dead else ARGUMENTS[kind])
        if not is_dead and not (is_ours and kind == "quorum"):
            self.foreign.add(queue)
        if is_ours and kind == "classic":
            self.classic.add(queue)
        else:
            self.classic.discard(queue)
        await self._ensure_exchanges(connection)
        channel = await Channel.open(connection)
        bind = channel.raw.queue_bind
        if is_dead:
            await channel.call(bind, queue=stored, exchange=self.names.exchange, routing_key=stored)
        else:
            bind(queue=stored, exchange=self.names.exchange, routing_key=stored)
            # One word for each delay level, so that `eu.mail` is not `mail`.
            await channel.call(bind, queue=stored, exchange=self.names.due, routing_key="*." * LEVELS + stored)
        channel.discard()
        self._queues.add(queue)
        if not is_dead:
            await self._declare_dead(connection, queue + DEAD_SUFFIX)

    async def _declare_dead(self, connection: AmqpConnection, queue: str) -> None:
        """Declare a dead-letter queue. A failure is only logged, because jobs can run without it."""
        try:
            await self._ensure_queue(connection, queue)
        except (BrokerUnavailable, QueueMismatch) as error:
            _log.warning(_NO_DEAD_LETTERS, error)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code != errors.ACCESS_REFUSED:
                raise
            _log.warning("This user may not declare the dead-letter queue. error=%s", error.reply_text)

    async def _declare_or_adopt(self, connection: AmqpConnection, name: str, arguments: dict[str, Any]) -> bool:
        """Declare a queue. If it exists with other arguments, leave it unchanged and return False."""
        try:
            await self.probe.declare(connection, name, arguments)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code != errors.PRECONDITION_FAILED:
                raise
            if advice := errors.limit_advice(error.reply_text):
                raise BrokerUnavailable(f"Queue {name!r} cannot be declared: {error.reply_text}. {advice}") from error
            if _DISCONNECTED in arguments and errors.argument_of(error) == _DISCONNECTED:
                return await self._declare_or_adopt(connection, name, QUORUM)
            if re.search(r"current is (the value )?'stream'( of type '\w+')?$", error.reply_text):
                raise QueueMismatch(f"Queue {name!r} is a stream, not a work queue. Use another name.") from error
            if name not in self._reported:
                self._reported.add(name)
                _log.warning(
                    "A queue exists with different arguments and is used as it is. queue=%s difference=%s",
                    name,
                    error.reply_text,
                )
            return False
        return True

    async def _declare_levels(self, connection: AmqpConnection, levels: int) -> None:
        """Declare the delay levels below `levels`, the shortest first: each one leads to the one below.

        And one more, as the queue that was made last must be an empty one: see `_declare_queue`.
        """
        channel = await Channel.open(connection)
        for number in range(self._levels, min(levels + 1, LEVELS)):
            await self._declare_level(channel, number)
        channel.discard()
        self._levels = levels

    async def _declare_level(self, channel: Channel, number: int) -> None:
        """Declare one level. Its exchange routes a message to its queue if the level's bit is set, else onwards."""
        raw, name = channel.raw, self.names.level(number)
        below = self.names.below(number)
        arguments = level_arguments(self.names, number)
        skipped = "*." * (LEVELS - 1 - number)
        raw.exchange_declare(exchange=name, exchange_type="topic", durable=True)
        queues = {"1": name}
        if splits_levels(channel.connection):
            queues["2"] = self.names.high_level(number)
        for word, queue in queues.items():
            await channel.call(raw.queue_declare, queue=queue, durable=True, arguments=arguments)
            raw.queue_bind(queue=queue, exchange=name, routing_key=f"{skipped}{word}.#")
        await channel.call(raw.exchange_bind, destination=below, source=name, routing_key=f"{skipped}0.#")


def level_arguments(names: Names, number: int) -> dict[str, object]:
    """Return the arguments of a delay level's queue."""
    return QUORUM | {
        "x-message-ttl": _STEP_MS << number,
        "x-dead-letter-exchange": names.below(number),
        "x-dead-letter-strategy": "at-least-once",  # at-most-once lost 15 % in a kill -9 of the server
        "x-overflow": "reject-publish",  # which at-least-once asks for
    }
