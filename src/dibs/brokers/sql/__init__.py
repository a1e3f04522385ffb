"""The SQL broker: the broker contract on any database that has an engine. It imports no driver and no engine.

Begin with `transitions.py`, which has each change of a job's state. The basic queue is:

    enqueue   broker.py, rows.py
    claim     consumer/claim.py
    retry     retries_and_ends.py, which also has results and dead letters
    recovery  `Transaction.recover`, called by an engine's consumer/recovery.py

`engine.py` and `job_table.py` state what a database must provide. `admin/` serves operators. Each of `flows/`,
`gate/`, `ledger/`, `pauses/`, `reconciling/` and `schedules/` is one feature.
"""
