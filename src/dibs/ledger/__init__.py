"""The ledger: the record of what happened to each job.

`life.py`, `snapshot.py` and `statistics.py` have its values, and `ledger.py` its protocol. The other modules work on
the tables of `schema.py`, which the SQLite broker and the local index of RabbitMQ's ledger both use.
"""
