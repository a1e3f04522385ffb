"""The gate's leader: the one elected worker that holds the waiting jobs and assigns them.

`leader.py` has the connection. `state.py` makes the decisions, and needs no connection and no clock. `backlog.py`
holds the jobs, `waitlist.py` chooses the next one, and `dispatch.py` assigns it to a worker.
"""
