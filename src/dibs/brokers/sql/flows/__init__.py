"""Flows in the SQL broker. `dibs.brokers.flows` has their rules and tables.

Begin with `transitions.py`, which applies a member's change to the other jobs. `pending.py` stores a job that waits,
and `pictures.py` keeps a summary of a finished flow.
"""
