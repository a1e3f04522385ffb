"""The ledger: the history of jobs, with their status, runs and results.

Begin with `ledger.py`, the protocol of its queries, and `job_info.py`, the record of a job. The other modules have
the values of workers, statistics, errors, flows and the audit. The SQL is in `dibs.brokers.tables`.
"""
