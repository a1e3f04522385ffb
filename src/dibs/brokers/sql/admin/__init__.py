"""What operators do to whole queues: count and purge them, replay their dead letters, and move them."""
