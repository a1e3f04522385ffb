"""The database file, whatever it holds: locks, transactions, the WAL and disk space. Begin with `store.py`."""
