"""The sweep that lets each statement of a worker fail."""
