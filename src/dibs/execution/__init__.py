"""Runs one job in this process, for a worker and for `app.drain()`."""
