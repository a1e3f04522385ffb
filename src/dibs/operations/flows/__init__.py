"""Whole flows, as `app.control`, the command line and the dashboard show them.

Begin with `report.py`, which reads a flow's members from the broker. `boxes.py` sorts, groups and times them,
without I/O. `place.py` describes a single job's place in its flow.
"""
