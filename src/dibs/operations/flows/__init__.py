"""Whole flows, as `app.control`, the command line and the dashboard show them.

`report` reads a flow's members from the broker. `order` puts them into the order of their starts, `boxes` groups
them, and `times` finds where each box has spent its time. `cancelling` ends a flow. Only it and
`report` do I/O.
"""
