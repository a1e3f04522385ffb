"""A worker's connection to PostgreSQL, and the thread that claims and settles on it.

Begin with `thread.py`, to which `consumer.py` passes its calls through `mailbox.py`. `fast_path.py` saves round
trips. `lease.py` keeps this worker alive, and `recovery.py` requeues the jobs of dead ones. `quiet_queues.py` and
`doze.py` make an idle worker cheap.
"""
