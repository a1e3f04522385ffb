"""Names and declares the ledger stream and the control stream.

Neither is bound to an exchange for jobs: the stream would satisfy `mandatory` for a job whose queue is gone.
"""

import asyncio
import contextlib
import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Mapping

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.url_options import Retention
from dibs.errors import LedgerUnavailable
from dibs.model.backoff import Backoff

_log = logging.getLogger("dibs.rabbitmq")

#: The arguments that declare a queue as a stream.
STREAM: dict[str, object] = {"x-queue-type": "stream"}
#: How many connections in a row a stream may cost before dibs pauses using it. RabbitMQ 3.10 also ends a connection
#: that uses a healthy stream while it is being created or elects a leader.
CRASHES = 4
#: The largest segment of a stream. Old entries are deleted one segment at a time.
_SEGMENT_BYTES = 50 * 1000 * 1000
#: Of how many segments the ledger has room for at the least.
_SEGMENTS = 4
#: Seconds that a connection waits for its turn at most, and between two checks.
_TURN_TIMEOUT, _TURN_INTERVAL = 3.0, 0.005


class LedgerNames:
    """The names of the ledger's exchanges and queues in one namespace."""

    def __init__(self, prefix: str) -> None:
        #: The two streams. Each has an exchange of the same name.
        self.ledger = f"{prefix}dibs.ledger"
        self.control = f"{prefix}dibs.control"
        #: The exchange of the reply queues, and the prefix of their names.
        self.reply = f"{prefix}dibs.reply"
        #: The exchange for pings, and the prefix of the workers' queues for them.
        self.roll = f"{prefix}dibs.roll"
        #: An empty queue that every worker consumes, so that the server counts the workers.
        self.present = f"{self.roll}.present"

    def reply_queue(self, reply_to: object) -> str | None:
        """Return a message's `reply_to` if it names a reply queue of this namespace. Any program can set it."""
        return reply_to if isinstance(reply_to, str) and reply_to.startswith(f"{self.reply}.") else None


#: The pauses before something that the server refused is tried again. A permission may have been granted.
AFTER_REFUSAL = Backoff(first=2.0, limit=60.0, jitter=False)


class Streams:
    """The streams of one namespace. Shared by the connections of a process."""

    def __init__(self, names: LedgerNames, keeping: Retention, *, may_declare: bool) -> None:
        self.names = names
        self._keeping = keeping
        self.may_declare = may_declare
        #: The error that showed that the server has no streams. Only a writer detects this.
        self.absence: BaseException | None = None
        #: The warnings that were already logged.
        self._logged: set[str] = set()
        #: By process: a forked child must not inherit a held lock.
        self._turns: dict[int, threading.Lock] = {}

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Keep this process's connections from reading a stream that another one is creating. See `CRASHES`."""
        lock = self._turns.setdefault(os.getpid(), threading.Lock())
        deadline = time.monotonic() + _TURN_TIMEOUT
        while not (is_held := lock.acquire(blocking=False)) and time.monotonic() < deadline:
            await asyncio.sleep(_TURN_INTERVAL)
        try:
            yield
        finally:
            if is_held:
                lock.release()

    async def declare(self, connection: AmqpConnection) -> None:
        """Make both streams, where they don't exist. Existing ones are used as they are.

        Raises:
            AMQPError: the server refused it, or the connection was lost.
            LedgerUnavailable: this app may not declare anything.
        """
        if not self.may_declare:
            raise LedgerUnavailable(
                f"{self.names.ledger} does not exist, and this app may not declare it (declare=False)"
            )
        async with self.turn():
            for name, arguments in self.arguments().items():
                await _declare(connection, name, arguments)

    def arguments(self) -> dict[str, dict[str, object]]:
        """Return the arguments of each stream, by its name."""
        segment = min(_SEGMENT_BYTES, max(1, self._keeping.size_bytes // _SEGMENTS))
        limits = {"x-max-age": self._keeping.age, "x-max-length-bytes": self._keeping.size_bytes}
        return {
            self.names.control: STREAM | {"x-stream-max-segment-size-bytes": _SEGMENT_BYTES},
            self.names.ledger: STREAM | {"x-stream-max-segment-size-bytes": segment} | limits,
        }

    def tell(self, missing: str, reason: str) -> None:
        """Log once that this program continues without the ledger, or without a part of it."""
        if missing not in self._logged:
            level = logging.INFO if self._logged else logging.WARNING  # most have one cause, and one warning will do
            self._logged.add(missing)
            advice = errors.limit_advice(reason) or "Grant the documented permissions, or add ledger=off to the URL."
            _log.log(level, "%s. Jobs still run. %s error=%s", missing, advice, reason)


async def _declare(connection: AmqpConnection, name: str, arguments: Mapping[str, object]) -> None:
    """Make a stream and the exchange that leads to it."""
    channel = await Channel.open(connection)
    await channel.call(channel.raw.exchange_declare, exchange=name, exchange_type="fanout", durable=True)
    try:
        await channel.call(channel.raw.queue_declare, queue=name, durable=True, arguments=arguments)
    except exceptions.ChannelClosedByBroker as error:
        if error.reply_code != errors.PRECONDITION_FAILED or "inequivalent" not in errors.words_of(error):
            raise  # the server has no streams
        await _refuse_other_type(connection, name)
        _log.info("A stream exists with other limits, and is used as it is. difference=%s", error.reply_text)
        channel = await Channel.open(connection)
    await channel.call(channel.raw.queue_bind, queue=name, exchange=name, routing_key="")
    await channel.close()


async def _refuse_other_type(connection: AmqpConnection, name: str) -> None:
    """Raise the server's error if the queue is not a stream. The server names only one difference at a time.

    Raises:
        AMQPError: it is not a stream, and would keep all records for ever.
    """
    try:
        await request(connection, "queue_declare", queue=name, durable=True, arguments=STREAM)
    except exceptions.ChannelClosedByBroker as error:
        if errors.argument_of(error) == "x-queue-type":
            raise


def refusal(location: str, name: str, error: BaseException) -> LedgerUnavailable:
    """Return the error for a ledger that cannot be read."""
    return LedgerUnavailable(
        f"{location} does not let this user read the ledger {name}: {errors.text_of(error)}. Everything else works. "
        f"Grant the read permission. The ledger needs RabbitMQ 3.9 or later with streams enabled."
    )
