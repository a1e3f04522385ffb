"""The supervisor: it talks to the broker and controls the executors. It never imports user code.

`supervisor.py` has the loop. `broker_client.py` receives and settles jobs, `slots.py` assigns them to the handles in
`executors/`, and `crashes.py` decides the outcome after a death. A plain job needs nothing of `features/`.
"""
