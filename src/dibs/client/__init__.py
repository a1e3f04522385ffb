"""What enqueueing and waiting need: an app's connection, its queues, and the boundary of a public call."""
