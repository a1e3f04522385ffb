"""Schedules in the SQL broker. `dibs.brokers.schedules` states the contract.

`scheduler.py` enqueues the ticks in a worker, and `store.py` serves operators.
"""
