"""The ledger: the record of what happened to each job.

`ledger.py` has its protocol, and the other modules have its values. Its SQL is in `dibs.brokers.tables`.
"""
