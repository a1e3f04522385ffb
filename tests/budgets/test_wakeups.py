"""What it costs to wake an I/O thread of RabbitMQ, as each outcome does."""

import asyncio
from contextlib import closing
from unittest.mock import Mock

from dibs.brokers.rabbitmq.amqp.loop import Loop


def test_a_wake_up_takes_one_read():
    with closing(Loop("test")) as loop:
        reader = loop._ssock = Mock(wraps=loop._ssock)
        loop.call_soon_threadsafe(bool)

        loop.run_until_complete(asyncio.sleep(0))

    assert reader.recv.call_count == 1
