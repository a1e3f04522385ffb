"""A worker's side of the work queues: receiving, acknowledging, retrying and requeueing."""
