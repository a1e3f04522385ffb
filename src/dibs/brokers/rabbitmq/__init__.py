"""The broker for RabbitMQ 3.10 to 4.x. Nothing outside this package imports pika.

Begin with `broker.py`. A plain job needs `queues/`, which runs on the connections of `amqp/`, and `ledger/` has its
status and result. `gate/` (unique jobs, limits and flows), `schedules/` and `admin/` are features.

Imports point down this list: `broker.py`, `admin`, `schedules`, `gate`, `queues`, `ledger`, `amqp`, `url_options.py`.
`queues/fast_path.py`, `amqp/frames.py`, `amqp/deliveries.py` and `amqp/shared_loop.py` exist mainly for speed.
This file imports nothing, because every app checks its URL with `url_options.py` and may never connect.
"""
