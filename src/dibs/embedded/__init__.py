"""The host's side of `app.worker()`. The supervisor's side is `dibs.worker.embedded`.

Begin with `worker.py`, the context manager. It starts the thread of `monitor.py`, which runs and restarts the
supervisor.
"""
