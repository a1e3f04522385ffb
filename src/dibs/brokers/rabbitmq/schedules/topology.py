"""The queues of schedules. Each is bound to the exchange `dibs` under its own name."""

from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import SINGLE_CONSUMER
from dibs.brokers.rabbitmq.ledger.streams import STREAM
from dibs.brokers.rabbitmq.queues.topology import QUORUM, Names

#: The name in the control stream's `InUse` entry.
FEATURE = "schedules"
#: The log must hold two checkpoints and the entries between them, for the most and the largest schedules.
_LOG = STREAM | {"x-max-length-bytes": 2_000_000_000, "x-stream-max-segment-size-bytes": 20_000_000}


def log_name(names: Names) -> str:
    """Return the name of the log."""
    return f"{names.exchange}.schedules"


def election_name(names: Names) -> str:
    """Return the name of the queue that elects the leader."""
    return f"{log_name(names)}.owner"


def worker_queue_name(names: Names, token: str) -> str:
    """Return the name of the queue that exists while a worker is connected."""
    return f"{log_name(names)}.worker.{token}"


async def declare(connection: AmqpConnection, names: Names) -> None:
    """Declare the election's queue and then the log, whose existence tells other processes that both are there."""
    channel = await Channel.open(connection)
    await channel.call(channel.raw.exchange_declare, exchange=names.exchange, durable=True)
    for queue, arguments in ((election_name(names), QUORUM | SINGLE_CONSUMER), (log_name(names), _LOG)):
        await channel.call(channel.raw.queue_declare, queue=queue, durable=True, arguments=arguments)
        await channel.call(channel.raw.queue_bind, queue=queue, exchange=names.exchange, routing_key=queue)
    await channel.close()


async def declare_worker_queue(channel: Channel, names: Names, token: str) -> None:
    """Declare a worker's queue. It keeps no message: the leader only needs to know whether one is routed."""
    queue, arguments = worker_queue_name(names, token), CLASSIC | {"x-max-length": 0}
    await channel.call(channel.raw.queue_declare, queue=queue, exclusive=True, arguments=arguments)
    await channel.call(channel.raw.queue_bind, queue=queue, exchange=names.exchange, routing_key=queue)
