"""A worker: a supervisor and its executors, as processes of one host.

Begin with `supervisor/supervisor.py`, which receives jobs from the broker and stores their outcomes. `executor/` runs
the jobs, and `main.py` is its entry point. The two sides do not import each other. They exchange the messages of
`frames.py`, and share the other modules of this folder. `embedded.py` starts the supervisor of `app.worker()`.
"""
