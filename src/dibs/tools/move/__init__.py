"""`dibs move`: moves jobs from one broker to another.

`brokers/move_contract.py` defines the source and the target of a move; each broker implements them separately.
`mover.py` moves the batches and the schedules, and `tally.py` counts them.
"""
