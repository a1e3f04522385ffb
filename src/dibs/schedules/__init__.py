"""The rules of periodic jobs, which all brokers share. Nothing here does I/O, and a plain job needs none of it.

Begin with `rules.py`, which has `Cron` and `Every`. `records.py` is the stored form, `changes.py` has its changes,
and `planning.py` decides which ticks get a job. `registrations.py` and `task_catalog.py` describe a worker and its
tasks, also for reconciling. `app.schedules` is in `operations/schedules.py`.
"""
