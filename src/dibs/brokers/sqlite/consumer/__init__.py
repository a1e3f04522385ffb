"""A worker's session on an SQLite file. Begin with `worker_session.py`.

`fast_path.py` settles and claims in one transaction, and `recovery.py` requeues the jobs of dead workers. The other
files are maintenance.
"""
