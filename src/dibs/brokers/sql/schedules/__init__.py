"""Schedules in the SQL broker. `dibs.brokers.schedules` states the contract."""
