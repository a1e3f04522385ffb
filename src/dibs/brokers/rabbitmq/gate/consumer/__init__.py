"""Every worker's side of the gate: it receives jobs from the leader, and reports their ends.

`consumer.py` mixes gated and plain jobs. `participant.py` follows a gated job from the leader's order to its end.
"""
