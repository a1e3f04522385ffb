"""A RabbitMQ stream that pika writes and dibs reads."""

import secrets
from collections.abc import Callable, Coroutine
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

import pika
from pika.adapters.blocking_connection import BlockingChannel

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.ledger.reader import Batch, StreamReader, end_of
from dibs.brokers.url import parse
from dibs.errors import BrokerError
from tests.support.rabbit_node import Node
from tests.support.waiting import TIMEOUT, until

_T = TypeVar("_T")


class Stream:
    """A stream of the test's own, written by a stranger and read by ours."""

    def __init__(self, node: Node) -> None:
        self.name = f"s{secrets.token_hex(4)}"
        self._node = node
        self._stranger = pika.BlockingConnection(pika.URLParameters(f"{node.url}%2f"))
        self.channel: BlockingChannel = self._stranger.channel()
        self.link = AmqpLink(parse(node.url), "test")

    def make(self, **arguments: Any) -> None:
        """Declare it."""
        self.channel.queue_declare(self.name, durable=True, arguments={"x-queue-type": "stream", **arguments})
        until(self._is_up)

    def _is_up(self) -> bool:
        with suppress(BrokerError):
            return self.end() == 0
        return False

    def write(self, *bodies: bytes) -> None:
        """Append entries, and wait until they are there."""
        channel = self._stranger.channel()
        for body in bodies[:-1]:
            channel.basic_publish("", self.name, body)
        channel.confirm_delivery()  # a channel's messages are stored in order
        channel.basic_publish("", self.name, bodies[-1])
        channel.close()

    def wait_until_counted(self):
        """Wait until the server's message count, which lags by up to 5 s, shows an entry."""
        until(lambda: self.channel.queue_declare(self.name, passive=True).method.message_count > 0)

    @contextmanager
    def stalled(self):
        """Suspend the server's process that writes the stream, as a slow disk does."""
        self._node.eval(f"sys:suspend({self._writer}).")
        try:
            yield
        finally:
            self._node.eval(f"sys:resume({self._writer}).")

    def wait_until_trimmed(self):
        """Wait for the deletion of old segments: RabbitMQ 3.10 drops a connection that opens one meanwhile."""
        self._node.eval(f"[sys:get_state(P, infinity) || P <- [{self._writer}, osiris_retention]], ok.")

    @property
    def _writer(self):
        name = f'rabbit_misc:r(<<"/">>, queue, <<"{self.name}">>)'
        return f"amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({name})))"

    def run(self, work: Callable[[AmqpConnection], Coroutine[Any, Any, _T]]) -> _T:
        """Run on the I/O thread."""
        return self.link.run(work, TIMEOUT, "testing")

    def end(self) -> int:
        """Return where it ends."""
        return self.run(lambda connection: end_of(connection, self.name))

    def read(self, start: int | str = "first") -> list[tuple[int, bytes]]:
        """Return all that is there from some place on."""
        got: Batch = []

        async def read(connection: AmqpConnection) -> None:
            end = await end_of(connection, self.name)
            reader = await StreamReader.open(connection, self.name, start=start, on_batch=got.extend)
            await reader.reach(end)
            await reader.close()

        self.run(read)
        return got

    def close(self) -> None:
        """Delete it."""
        self.link.close()
        self.channel.queue_delete(self.name)
        self._stranger.close()
