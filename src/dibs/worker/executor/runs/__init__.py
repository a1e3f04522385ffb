"""The guards and reports of one run. `run_wrapper.py` applies its time limit and its cancellation.

`isolation.py` restores the process after each job. `progress.py`, `checkpoints.py` and `start_marks.py` are features,
and `supervisor/features/` has their other sides.
"""
