"""Flows on RabbitMQ. The gate's leader keeps their state, and rebuilds it from the log of flows.

Begin with `state.py`. `releases.py` starts the members whose inputs have ended, and `report.py` serves operators.
"""
