"""A stall of the whole server is not mistaken for an unavailable queue."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

from dibs.brokers.rabbitmq.amqp import probe


def test_a_queue_may_answer_just_after_the_server(monkeypatch):
    async def ask():
        loop = asyncio.get_running_loop()
        answer = loop.create_future()

        async def end_stall():
            loop.call_soon(answer.set_result, SimpleNamespace(message_count=3, consumer_count=1))

        monkeypatch.setattr(probe.Probe, "_send", AsyncMock(return_value=answer))
        monkeypatch.setattr(
            probe, "Channel", SimpleNamespace(open=AsyncMock(return_value=AsyncMock(close=end_stall)))
        )
        return await probe.Probe(timeout=0.01).depth(None, "mail")

    assert asyncio.run(ask()) == (3, 1)
