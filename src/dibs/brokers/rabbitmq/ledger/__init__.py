"""The ledger and control streams, their local index, results and roll calls. Knows no work queues."""
