"""RabbitMQ as the conformance suite needs it: one namespace of the test run's node per world."""

import asyncio
import contextlib
import functools
import re
import secrets
import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pika
import pika.exceptions
from pika.adapters.blocking_connection import BlockingChannel

from dibs.brokers import connect
from dibs.brokers.contract import Broker, Consumer
from dibs.brokers.rabbitmq.broker import RabbitBroker
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.queues.consumer import subscription
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.topology import DELAY_STEP, Names
from tests.support.rabbit_node import Node
from tests.support.waiting import until


class RabbitWorld:
    """A namespace of its own in the node, with everything in it deleted at the end."""

    name = "rabbitmq"
    is_durable = True
    delay_step = DELAY_STEP
    refuses_duplicates = False

    def __init__(self, node: Node) -> None:
        self.url = node.url
        self.namespace = f"t{secrets.token_hex(4)}"
        self._node = node
        self._starts = node.starts
        self._opened: list[RabbitBroker] = []

    @functools.cached_property
    def priorities(self) -> int:
        """How many levels of priority the quorum queues of this release have."""
        major, minor = map(int, re.findall(r"\d+", self.open().capabilities.server)[:2])
        return 1 if major < 4 else 2 if (major, minor) < (4, 3) else 10

    def open(self, **options: Any) -> Broker:
        """Return a fresh handle, as another process would have. Options go to `connect`."""
        broker = connect(self.url, **{"namespace": self.namespace, **options})
        assert isinstance(broker, RabbitBroker)
        self._opened.append(broker)
        return broker

    def stored(self, name: str) -> str:
        """Return the name under which the server has a queue or exchange."""
        return f"{self.namespace}.{name}"

    @contextlib.contextmanager
    def channel(self) -> Iterator[BlockingChannel]:
        """A plain pika channel, as strangers have."""
        with contextlib.closing(pika.BlockingConnection(pika.URLParameters(f"{self.url}%2f"))) as connection:
            yield connection.channel()

    def recorded(self, stream: str = "dibs.ledger", *, quiet: float = 0.3) -> list[Entry]:
        """Return the entries that stand in a stream: those that came until nothing did for so many seconds."""
        found: list[Entry] = []
        if not self.exists(stream):
            return found
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=1000)
            arguments = {"x-stream-offset": "first"}
            messages = channel.consume(self.stored(stream), arguments=arguments, inactivity_timeout=quiet)
            for method, _, body in messages:
                if method is None or method.delivery_tag is None or body is None:
                    break
                found += entries.decode(body)
                channel.basic_ack(method.delivery_tag)
            # pika rejects an entry that arrives while it closes, and a stream answers that by closing the connection.
            channel._impl.basic_reject = lambda *_, **__: None
        return found

    def exists(self, queue: str) -> bool:
        """Tell whether the server has a queue or stream of that name."""
        with self.channel() as channel:
            try:
                channel.queue_declare(self.stored(queue), passive=True)
            except pika.exceptions.ChannelClosedByBroker:
                return False
        return True

    def has_exchange(self, exchange: str) -> bool:
        """Tell whether the server has an exchange of that name."""
        with self.channel() as channel:
            try:
                channel.exchange_declare(self.stored(exchange), passive=True)
            except pika.exceptions.ChannelClosedByBroker:
                return False
        return True

    def restart(self) -> None:
        """Stop and start the node, on the same data."""
        self._node.restart()

    def close(self) -> None:
        """Close all handles and delete what they made: each quorum queue left over costs the node a Raft group.

        What a restart has seen is left: after a kill each queue that nobody has used since takes 5 s to delete.
        """
        made: dict[str, set[str]] = {self.namespace: set()}
        for broker in self._opened:
            made.setdefault(broker._names.exchange.removesuffix("dibs").rstrip("."), set()).update(broker._known)
            broker.close()
        self._node.start()  # a test may have left it down
        if self._node.starts > self._starts:
            return
        try:
            self._delete(made)
        except pika.exceptions.AMQPError:
            until(self._node.has_lost_log_writer, within=10.0)  # then the node is reset before the next test

    def _delete(self, made: dict[str, set[str]]) -> None:
        # The delay levels stay: deleting one can end the server's dead-lettering for the whole node.
        with self.channel() as channel:
            for namespace, queues in made.items():
                names = Names(namespace)
                for name in (*map(names.stored, queues), *map(names.dead, queues), names.ledger, names.control):
                    channel.queue_delete(name)
                for name in (f"{names.exchange}.schedules", f"{names.exchange}.schedules.owner"):
                    channel.queue_delete(name)
                for name in (names.gate_jobs, names.gate_reports, names.flow_log):
                    channel.queue_delete(name)
                for name in (names.exchange, names.gate, names.ledger, names.control, names.reply, names.roll):
                    channel.exchange_delete(name)


def break_channel(consumer: Consumer) -> None:
    """Have the server close the consumer's channel, as it does when a delivery times out."""
    assert isinstance(consumer, RabbitConsumer)
    receiver = consumer._receiver

    def acknowledge_what_is_not_there() -> None:
        for session in receiver.settlement.sessions:
            if not session.is_lease and session.channel.is_open:
                session.channel.raw.basic_ack(10**6)

    receiver.link.post(acknowledge_what_is_not_there)


@contextlib.contextmanager
def retries_suspended():
    """Keep consumers that lose their channel from opening a new one until the block ends."""
    is_over = threading.Event()

    async def sleep(seconds):
        await asyncio.sleep(seconds)
        while not is_over.is_set():
            await asyncio.sleep(0.01)

    with mock.patch.object(subscription, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": sleep})):
        try:
            yield
        finally:
            is_over.set()
