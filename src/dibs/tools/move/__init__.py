"""Carrying jobs from one broker to another: `dibs move`.

`brokers/move_contract.py` defines the source and the target of a move; each broker does it in a file of
its own. `mover.py` carries batches from one to the other, `tally.py` counts what it did.
"""
