"""The supervisor's side of its executors. `handle.py` holds one executor's jobs, and names its other parts."""
