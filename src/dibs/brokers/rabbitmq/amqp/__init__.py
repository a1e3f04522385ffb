"""Connections, channels and confirmed publishing on top of pika. This package knows nothing about jobs.

Begin with `link.py`, which keeps a `connection.py` open on an I/O thread. `publisher.py` publishes with confirms, and
`election.py` elects the leaders of the gate and of schedules.
"""
