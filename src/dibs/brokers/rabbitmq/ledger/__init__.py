"""The status and results of jobs, and the state of workers. This package knows no work queues.

`writer.py` writes the `entries.py` to the ledger stream. `ledger.py` answers queries from a local `index/` of that
stream, and `replies.py` waits for results. Running jobs are not stored: workers answer a ping (`presence.py`).
`control.py` has the second stream, with the requests to cancel and pause.
"""
