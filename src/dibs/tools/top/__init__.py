"""`dibs top`: live queues, workers and failures. Its cost grows with workers and polls, not with jobs.

Begin with `live.py`. It gets snapshots from `poller.py`, and renders them with `drawing.py`.
"""
