"""The settings and objects that the gate's connections share with their broker."""

from collections.abc import Callable
from typing import NamedTuple

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import GATE, Names, Topology
from dibs.model.url import Address


class GateContext(NamedTuple):
    """One namespace on one server."""

    address: Address
    names: Names
    producer: Callable[[], RabbitProducer]
    #: Returns a new topology. One cannot be shared between I/O threads.
    topology: Callable[[], Topology]
    #: Another connection keeps it current. With `ledger=off` it stays empty.
    control: ControlState
    has_ledger: bool
    #: Seconds that the server may take for one request.
    timeout: float

    async def declare(self, connection: AmqpConnection) -> None:
        """Declare the gate's queues, unless the app has `declare=False`."""
        await self.topology().ensure(connection, [GATE])
