"""The parts of `LeaderState`. Each has its own state, and adds its effects to the one `LeaderStep` that they share.

Begin with `lifecycle.py`, in which a job waits and ends. `reports.py` applies the workers' reports, and recovers the
jobs of a dead worker. `takeover.py` begins a term, and `barriers.py` postpones work until earlier messages are read.
`declarations.py`, `reconciling.py` and `plain_backlog.py` follow a deployment. The other files change single jobs
or keys.

None needs a connection or a clock. A receipt is any value but None by which the caller acknowledges a delivery.
"""
