"""Operators' actions on whole queues: counts, purges, dead letters and moves. Begin with `admin.py`."""
