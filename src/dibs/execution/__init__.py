"""Runs one job in this process, for a worker's executor and for `app.drain()`.

`runner.py` turns a message into a call, `run.py` makes the call, and `retries.py` decides between a retry and a dead
letter after a failure. `hooks.py`, `around.py` and `lifespan.py` run the app's hooks. `checkpoints.py` and
`reconciling.py` are features. Only `drain.py`, which stands in for a worker, uses a broker.
"""
