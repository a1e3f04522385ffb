"""Builds flows from prepared calls. A plain job needs none of this, and `brokers/flows/` runs the flows.

Begin with `graph.py`, which turns calls into messages. `inputs.py` finds the calls that one call waits for, and
`fan_out.py` handles a task that returns the outputs of other calls.
"""
