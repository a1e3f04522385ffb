"""`postgresql://`: the SQL broker's engine for a PostgreSQL server.

Begin with `engine.py`, which implements `dibs.brokers.sql.engine` together with `session.py`.

    enqueue   producer.py, enqueueing.py, fast_path.py; caller/ for `enqueue_in`; functions/public.sql from SQL
    claim     tables/job_table.py, consumer/fast_path.py
    recovery  consumer/recovery.py, by the leases of consumer/lease.py
    wake-ups  wakeups.py, and results.py for callers

`database.py` opens every connection, and `libpq/` runs statements on one. `installer.py` creates the tables and
functions of `schema/`, and runs `migration.py` on older ones. `CLAIM.md` follows three jobs through a claim.
"""
