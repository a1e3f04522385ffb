"""The work queues: topology, wire format, and how jobs are enqueued, delayed, consumed and settled."""
