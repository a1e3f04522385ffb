"""What a worker shows of itself: its log, status, health, metrics and stacks."""
