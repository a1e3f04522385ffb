"""The operators' actions: cancel, purge, retry, pause and drop. `audit.py` records each of them."""
