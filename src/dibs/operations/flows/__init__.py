"""Whole flows, as `app.control`, the command line and the dashboard show them.

Begin with `report.py`, which reads a flow's members from the broker. `order.py` sorts them by their starts, and
`boxes.py` groups and times them; neither does I/O. `place.py` describes a single job's place in its flow.
"""
