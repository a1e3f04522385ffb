"""`memory://`: the SQL broker's engine for tests, which is SQLite in this process's memory.

`engine.py` and `session.py` implement `dibs.brokers.sql.engine`. `database.py` has the connection and its lock, and
`notifier.py` wakes workers and the callers that wait for a result.
"""
