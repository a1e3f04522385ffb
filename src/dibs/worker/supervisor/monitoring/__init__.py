"""A worker's log, its published status (`snapshots.py`), its health checks and metrics, and its jobs' stacks."""
