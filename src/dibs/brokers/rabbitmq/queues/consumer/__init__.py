"""A worker's side of the work queues. `consumer.py` is the interface, and most other files run on its I/O thread.

`receiver.py` receives jobs, through one `subscription.py` for each queue. After a run, `retry_publisher.py` stores a
retry or dead letter, `outcomes.py` writes the ledger, and `settlement.py` acknowledges the job. The server requeues
the jobs of a dead worker, and `recovery.py` counts those deaths. Checkpoints, start marks and flows are features.
"""
