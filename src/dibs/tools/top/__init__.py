"""`dibs top`: live queues, workers and failures. Its cost grows with workers and polls, not with jobs."""
