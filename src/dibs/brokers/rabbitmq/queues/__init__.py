"""The work queues: how jobs are enqueued, delayed, consumed and settled.

`producer.py` enqueues a `batch.py` of jobs, in the format of `wire.py`, to the queues and delay levels of
`topology.py`. `consumer/` is the worker's side. `gate_stamp.py` and the two `flow_*` files address jobs to the gate.
"""
