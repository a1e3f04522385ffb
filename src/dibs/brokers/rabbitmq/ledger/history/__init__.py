"""Merges the ledger entries of one job in memory. The result does not depend on their order or on duplicates.

A job's *life* begins at each enqueue of its id, and entries of earlier lives are dropped. `entries.is_earlier`
compares the enqueue times. The first outcome in the stream ends a life. A replay resets the state and keeps the runs.

`job.JobHistory` decides whether an entry counts, and passes it to its parts: `call` (what was enqueued), `outcomes`
(the state), and `runs` (the runs and their notes). No part changes another, or knows the index.
None of these objects can be part of a reference cycle, so the garbage collector does not track them (`gc=False`).
"""
