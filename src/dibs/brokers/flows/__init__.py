"""The state of flows, for all brokers.

A broker describes each change of a member as a record (`records`), and applies it to the tables (`table`), which
follow `rules`. `reading` and `listing` answer the questions of `contract`. `cancellation` spans several jobs.
The package knows no job row and no broker.
"""
