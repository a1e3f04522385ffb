"""The Prometheus metrics that a worker and the dashboard serve.

`families.py` has those of queues and workers, and `tally.py` those of outcomes. `limits.py` and `schedules.py` add
those of their features. `exposition.py` renders the text.
"""
