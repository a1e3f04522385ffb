"""The SQL broker's engine for SQLite: one file in WAL mode that producers and workers on one machine open directly.

Begin with `engine.py`, which implements `dibs.brokers.sql.engine` together with `session.py`.

    enqueue   group_commit.py, enqueueing.py, fast_path.py; caller_transaction.py for `enqueue_in`
    claim     tables/job_table.py, consumer/fast_path.py
    recovery  consumer/recovery.py, by the lock files of liveness.py
    wake-ups  notifier.py for workers, results.py for callers

`storage/` has the file itself: its connections, locks and disk space.
"""
