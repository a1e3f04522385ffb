"""The broker for RabbitMQ 3.10 to 4.x. Nothing outside this package imports pika.

Imports point down this list: `broker.py`, `admin`, `schedules`, `gate`, `queues`, `ledger`, `amqp`, `url_options.py`.
This file imports nothing, because every app checks its URL with `url_options.py` and may never connect.
"""
