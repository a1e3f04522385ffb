"""The broker for RabbitMQ 3.10 to 4.x. Nothing outside this package imports pika.

Imports point down this list: `broker.py`, `admin`, `schedules`, `gate`, `queues`, `ledger`, `amqp`.
"""

from __future__ import annotations

from dibs.brokers.rabbitmq.broker import RabbitBroker

__all__ = ["RabbitBroker"]
