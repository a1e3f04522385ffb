"""SQLite's implementations of `JobTable` and of the gate's tables, for a file and for `memory://`.

`job_table.py` is the basic queue. The statements assume one writer at a time, so they need no locks.
"""
