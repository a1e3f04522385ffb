"""The ledger and control streams, their local index, results and pings. Knows no work queues."""
