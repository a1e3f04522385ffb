"""What operators change: cancel, purge, retry, pause and drop."""
