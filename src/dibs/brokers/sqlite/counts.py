"""The statement with which `diagnostics.py` lists the workers."""

WORKERS = "SELECT id, host, pid, boot, lock, queues, slot FROM dibs_workers"
