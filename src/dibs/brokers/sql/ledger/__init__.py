"""The history of jobs in the SQL broker. `dibs.ledger.ledger` states the contract.

`ledger.py` reads it with the queries of `dibs.brokers.tables`. `runs.py`, `failures.py` and `recorder.py` write it.
"""
