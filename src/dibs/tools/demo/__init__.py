"""`dibs demo`: shows the queue's main function on real processes, from the events that the jobs record.

Begin with `scenario.py`.
"""
